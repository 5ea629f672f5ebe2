# SPDX-License-Identifier: GPL-3.0-or-later
"""The network between each pair of nodes."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import pairwise
from statistics import fmean, median
from typing import Any, Final

from ctdbpy.admin.qualify.context import Failed, Found, NotTested, Stage, Test
from ctdbpy.admin.qualify.pool import Hand

_PROBES: Final = 200
_EVERY_S: Final = 0.004
_LOSS: Final = 0.01
#: Nodes stop serving if heartbeats are missing for 0.4 s.
_LATE_MS: Final = 200.0
_SPEED_S: Final = 0.4
#: In a cluster with clients, send no more than this.
_GENTLE_BYTES: Final = 10_000_000
_LEAST_MB_S: Final = 50.0
_RIVALS_S: Final = 0.5
_MOVE_LIMIT_S: Final = 8.0
_MOVE_LATE_S: Final = 1.0

#: By pnn, an agent that listens, and its port.
Listeners = dict[int, tuple[Hand, int]]


def links(stage: Stage) -> Found:
    """Datagrams arrive in both directions, with low loss and RTT."""
    listeners = _listen(stage)
    seconds = _PROBES * _EVERY_S + 1.0
    answers = {hand: hand.begin("answer", seconds=seconds) for hand, _port in listeners.values()}
    asked = {}
    for pnn, (from_, _port) in listeners.items():
        for to, (listener, port) in listeners.items():
            if to != pnn:
                asked[pnn, to] = stage.crew.hand(from_.node).begin(
                    "probe",
                    address=from_.node.address,
                    to=listener.node.address,
                    port=port,
                    count=_PROBES,
                    every_s=_EVERY_S,
                )
    stage.crew.wait([*asked.values(), *answers.values()], seconds + 20)
    heard = {hand.node.pnn: answer.value() for hand, answer in answers.items()}
    if not any(heard.values()):
        _blame_firewall(stage, listeners)
    return judge_links(
        {pair: each.value() for pair, each in asked.items()},
        {
            (pnn, to): heard[to].get(from_.node.address, 0)
            for pnn, (from_, _) in listeners.items()
            for to in heard
        },
    )


def _blame_firewall(stage: Stage, listeners: Listeners) -> None:
    """Nothing arrives at all. If the daemon uses the cluster's port, that says nothing about the network."""
    ports = {port for _hand, port in listeners.values()} - {stage.port}
    if ports:
        raise NotTested(
            f"a firewall drops packets to port {min(ports)}, and the daemon uses port {stage.port}; test "
            "again while ctdbpyd is stopped on all nodes",
            counts=False,
        )
    raise Failed(
        "no datagram arrives between the nodes",
        repair=f"open TCP and UDP port {stage.port} between the private addresses of the nodes",
    )


def judge_links(
    probes: Mapping[tuple[int, int], Mapping[str, Any]], heard: Mapping[tuple[int, int], int]
) -> Found:
    """probes: by pair, the sender's result. received: by pair, how many probes have arrived."""
    blocked = [pair for pair, each in probes.items() if each["sent"] and not heard[pair]]
    trips = {pair: [trip_s * 1000 for trip_s in each["trips"]] for pair, each in probes.items()}
    found = Found(
        "",
        samples={"round trip": [trip for each in trips.values() for trip in each]},
        pairs={
            "median round trip, ms": {
                f"{a}-{b}": round(median(each), 3) for (a, b), each in trips.items() if each
            },
            # The mean difference between one RTT and the next.
            "jitter, ms": {
                f"{a}-{b}": round(fmean(abs(after - before) for before, after in pairwise(each)), 3)
                for (a, b), each in trips.items()
                if len(each) > 1
            },
            "lost, %": {
                f"{a}-{b}": round(100 * (1 - heard[a, b] / max(1, each["sent"])), 2)
                for (a, b), each in probes.items()
            },
        },
    )
    problems = [f"nothing from node {a} reaches node {b}" for a, b in blocked]
    for (a, b), each in probes.items():
        lost = 1 - heard[a, b] / max(1, each["sent"])
        if (a, b) not in blocked and lost > _LOSS:
            problems.append(f"{lost:.0%} of the datagrams from node {a} to node {b} are lost")
        if trips[a, b] and sorted(trips[a, b])[int(len(trips[a, b]) * 0.99)] > _LATE_MS:
            problems.append(f"answers take up to {max(trips[a, b]):.0f} ms between nodes {a} and {b}")
    if problems:
        raise Failed(
            "; ".join(problems),
            repair="check firewalls, cables, NICs and switch ports of these nodes",
            found=found,
        )
    slowest = max(found.pairs["median round trip, ms"].values())
    jitter = max(found.pairs["jitter, ms"].values(), default=0.0)
    most = max(found.pairs["lost, %"].values())
    losses = f"up to {most:g} % lost" if most > 0 else "none lost"
    return Found(f"RTT {slowest:.2f} ms, jitter {jitter:.2f} ms, {losses}", {}, found.samples, found.pairs)


def sizes(stage: Stage) -> Found:
    """Packets as large as the interfaces allow arrive."""
    listeners = _listen(stage)
    hands = {pnn: stage.crew.hand(hand.node) for pnn, (hand, _port) in listeners.items()}
    mtus = {pnn: hand.ask("interface", address=hand.node.address)["mtu"] for pnn, hand in hands.items()}
    for listener, _port in listeners.values():
        listener.begin("answer", seconds=60)
    largest = {}
    # A ring reaches each node's NIC in both directions.
    for pnn, to in _ring(list(listeners)):
        listener, port = listeners[to]
        given = {"address": hands[pnn].node.address, "to": listener.node.address, "port": port}
        mtu = min(mtus[pnn], mtus[to], 65535)
        largest[pnn, to] = (hands[pnn].ask("largest_packet", **given, mtu=mtu, within_s=50), mtu)
    if not any(size for size, _mtu in largest.values()):
        _blame_firewall(stage, listeners)
    problems = [
        f"packets from node {a} to node {b} may have {mtu} bytes, but only those up to {size} arrive"
        for (a, b), (size, mtu) in largest.items()
        if size < mtu
    ]
    if len(set(mtus.values())) > 1:
        problems.append(
            "the interfaces have different MTUs: "
            + ", ".join(f"{mtu} on node {pnn}" for pnn, mtu in mtus.items())
        )
    if problems:
        raise Failed("; ".join(problems), repair="set the same MTU on all nodes and on the switch")
    return Found(f"up to {min(mtus.values())} bytes")


def speed(stage: Stage) -> Found:
    """How fast each node sends to each other one."""
    listeners = _listen(stage)
    pnns = list(listeners)
    seconds = _SPEED_S if stage.pace.seconds < 10 else 3.0
    bytes_max = _GENTLE_BYTES if stage.pace.pause_s else 1 << 40
    rates: dict[str, float] = {}
    # In each round every node sends to one other, and receives from one.
    for distance in range(1, len(pnns)):
        taking = [hand.begin("receive", seconds=seconds + 0.5) for hand, _port in listeners.values()]
        asked = {}
        for place, pnn in enumerate(pnns):
            to = pnns[(place + distance) % len(pnns)]
            listener, port = listeners[to]
            sender = stage.crew.hand(listeners[pnn][0].node)
            asked[f"{pnn}-{to}"] = sender.begin(
                "send",
                address=sender.node.address,
                to=listener.node.address,
                port=port,
                seconds=seconds,
                bytes_max=bytes_max,
            )
        stage.crew.wait([*asked.values(), *taking], seconds + 20)
        rates |= {pair: round(each.value() / 1e6, 1) for pair, each in asked.items()}
    slowest = min(rates, key=lambda pair: rates[pair])
    found = Found(f"{rates[slowest]:.0f} MB/s at least", pairs={"speed, MB/s": rates})
    if rates[slowest] < min(_LEAST_MB_S, median(rates.values()) / 4):
        a, b = slowest.split("-")
        raise Failed(
            f"node {a} sends only {rates[slowest]:g} MB/s to node {b}",
            repair="check the speed and the duplex setting of NICs and switch ports",
            found=found,
        )
    return found


def addresses(stage: Stage) -> Found:
    """No other machine answers for the address of a node."""
    hands = [hand for hand in stage.hands() if ":" not in hand.node.address]
    if not hands:
        raise NotTested(
            "the nodes have IPv6 addresses only; the kernel itself looks for others", counts=False
        )
    asked = [hand.begin("rivals", address=hand.node.address, seconds=_RIVALS_S) for hand in hands]
    found = dict(zip(hands, stage.crew.wait(asked, 20), strict=True))
    if taken := [f"{hand.node.address} ({', '.join(others)})" for hand, others in found.items() if others]:
        raise Failed(
            f"another machine answers for {'; '.join(taken)}", repair="take the address off that machine"
        )
    return Found("one machine for each address")


def moves(stage: Stage) -> Found:
    """An address moves from node to node, and the others reach it on its new node."""
    if not stage.spare:
        raise NotTested("it needs an unused public address: --spare-address ADDRESS/PREFIX", counts=False)
    address = stage.spare.partition("/")[0]
    hands = stage.hands()
    if hands[0].ask("is_taken", address=stage.spare):
        raise NotTested(f"a machine uses {address} already", counts=False)
    waits: dict[int, float] = {}
    for holder in [*hands, hands[0]]:
        holder.ask("take_address", address=stage.spare)
        try:
            server = stage.crew.hand(holder.node)
            port = server.ask("listen", address=address, port=0)
            server.begin("answer", seconds=_MOVE_LIMIT_S + 5)
            others = [hand for hand in stage.hands() if hand.node is not holder.node]
            found = stage.together(others, "await_answer", to=address, port=port, limit_s=_MOVE_LIMIT_S)
        finally:
            holder.ask("release_address", address=stage.spare)
        if None in found:
            raise Failed(
                f"others do not reach an address {_MOVE_LIMIT_S:g} s after it has moved to {holder.node}",
                repair="check the switch: port security, ARP inspection, and how it learns addresses",
            )
        waits[holder.node.pnn] = max(found)
    slowest_s = max(waits.values())
    if slowest_s > _MOVE_LATE_S:
        raise Failed(
            f"a moved address is reached only after {slowest_s:.1f} s: the switch or the nodes learn late",
            repair="check the switch: port security, ARP inspection, and how it learns addresses",
        )
    return Found(f"reached after {slowest_s * 1000:.0f} ms", {"reached after ms": round(slowest_s * 1000, 1)})


def _listen(stage: Stage) -> Listeners:
    """An agent on each node that listens on its address, and the port: the cluster's if it is free."""
    hands = stage.hands()
    asked = [hand.begin("listen", address=hand.node.address, port=stage.port) for hand in hands]
    return {hand.node.pnn: (hand, port) for hand, port in zip(hands, stage.crew.wait(asked, 20), strict=True)}


def _ring(pnns: list[int]) -> list[tuple[int, int]]:
    return [(pnn, pnns[(place + 1) % len(pnns)]) for place, pnn in enumerate(pnns)]


TESTS: Final = (
    Test(
        "network.links",
        "RTT, packet loss, one-way blocks",
        "healthy nodes are declared dead, and the cluster stops for a moment",
        links,
        rest_s=2.5,
    ),
    Test(
        "network.sizes",
        "large packets",
        "connections hang as soon as much data is sent",
        sizes,
        rest_s=0.5,
    ),
    Test("network.speed", "speed", "one slow cable slows all nodes down", speed, is_needed=False, rest_s=2.5),
    Test(
        "network.addresses",
        "duplicate addresses",
        "connections between nodes break now and then",
        addresses,
        nodes=1,
        rest_s=0.8,
    ),
    Test(
        "network.moves",
        "an address that moves",
        "clients cannot reach a public address after a failover",
        moves,
        rest_s=0.1,
    ),
)
