# SPDX-License-Identifier: GPL-3.0-or-later
"""Many public addresses through many random failures and repairs: after each, every address is hosted once.

python -m tests.cluster.churn [--seed 1] [--steps 200] [--nodes 5] [--addresses 100] [--without FAULT]...

It checks the kernels of all hosts and the ARP answers on the public network. For each address that moved, it
also checks that some daemon's log says why. The seed repeats a run. Needs root.
"""

from __future__ import annotations

import argparse
import re
import statistics
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from random import Random
from typing import Final

from ctdbpy.errors import LabError
from ctdbpy.lab import Lab, faults, wait_until
from ctdbpy.lab.clients.arp_watch import Answer, Watch, longest_double_s, longest_silence_s
from ctdbpy.lab.services import Cluster

#: The cluster must be well within this time after each fault and each repair. If a node dies just after its
#: link was made, the others notice only after the keepalive limit.
SETTLE_LIMIT_S: Final = 45.0
#: The cluster must stay well for this long, so that a state in the middle of a move does not count.
STEADY_S: Final = 0.4
LOOK_S: Final = 0.02
WATCH_S: Final = 0.1
_TOOL_S: Final = 30.0
FROZEN: Final = "is frozen"
KILLED: Final = "has its daemon killed"
_MOVES: Final = re.compile(r"(\S+) goes (?:from .+ )?to (nowhere|node \d+): \S")
#: Share of steps after which the next one begins at once.
_HURRY: Final = 0.2


@dataclass(frozen=True, slots=True)
class Outcome:
    """How a step ended: seconds until the cluster was well, and what clients could notice of it."""

    step: str
    settled_s: float
    silence_s: float
    double_s: float
    moved: int


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault of a node.

    If it is `out`, the node counts for no majority. Without `mend`, the fault ends by itself.
    """

    name: str
    fail: Callable[[Churn, str], object]
    mend: Callable[[Churn, str], object] | None
    is_out: bool = False


class Churn:
    """A cluster, the present faults, and where everything should be."""

    def __init__(self, lab: Lab, *, seed: int, addresses: int, without: Collection[str] = ()) -> None:
        self.lab = lab
        self.random = Random(seed)
        self.addresses = [f"10.78.{number // 100}.{254 - number % 100}" for number in range(addresses)]
        self._watch_s = WATCH_S * max(1, addresses // 100)
        public = [f"{address}/24" for address in self.addresses]
        self.cluster = Cluster(
            lab, "ctdbpy", public_addresses=public, cluster_lock=False, log_level="INFO", priority=True
        )
        #: Present faults by name of the node.
        self.broken: dict[str, Fault] = {}
        self.outcomes: list[Outcome] = []
        self._faults = [fault for fault in FAULTS if fault.name not in without]
        self._cards = {f"02:00:00:01:00:{int(host[1:]):02x}": host for host in lab.nodes}
        self._log_read: dict[str, int] = {}
        self._step = 0

    # -- the run --------------------------------------------------------------------------------

    def begin(self) -> None:
        """Start everything and wait until the cluster is well."""
        self.cluster.configure()
        for host in self.lab.nodes:
            self.cluster.start(host)
        self.cluster.wait_healthy()
        self._arp = Watch(self.lab, "c0", self.addresses, self._watch_s)
        self._settle("the start", time.monotonic())

    def run(self, steps: int) -> None:
        """Do this many random failures and repairs. Raises AssertionError if a check fails."""
        pending: list[str] = []
        for _ in range(steps):
            self._step += 1
            if not pending:
                before, began_s = self.where(), time.monotonic()
            pending.append(self._one())
            if self.random.random() < _HURRY and self._step < steps:
                time.sleep(self.random.uniform(0.0, 1.0))
                continue
            text = ", then ".join(pending)
            pending.clear()
            outcome = self._look_back(text, before, began_s)
            self.outcomes.append(outcome)
            print(
                f"{self._step:4} {outcome.settled_s:6.2f} s  silent {outcome.silence_s:5.1f}  "
                f"twice {outcome.double_s:4.1f}  moved {outcome.moved:3}  {text}",
                flush=True,
            )

    def _one(self) -> str:
        """Cause a fault or repair one. Returns a description."""
        well = [host for host in self.lab.nodes if host not in self.broken]
        if self.broken and (len(well) <= 1 or self.random.random() < 0.5):
            host = self.random.choice(sorted(self.broken))
            fault = self.broken.pop(host)
            assert fault.mend is not None, "what passes is not kept"
            fault.mend(self, host)
            return f"{host} mended ({fault.name})"
        outs = sum(fault.is_out for fault in self.broken.values())
        may_be_out = (outs + 1) * 2 < len(self.lab.nodes)
        fault = self.random.choice([each for each in self._faults if may_be_out or not each.is_out])
        host = self.random.choice(well)
        fault.fail(self, host)
        if fault.mend is not None:
            self.broken[host] = fault
        return f"{host} {fault.name}"

    def _look_back(self, text: str, before: dict[str, set[str]], began_s: float) -> Outcome:
        settled_s = self._settle(text, began_s)
        after = self.where()
        moved = [each for each in self.addresses if before[each] != after[each]]
        said = self._reasons()
        for address in moved:
            (host,) = after[address]
            assert said.get(address) == f"node {host[1:]}", (
                f"step {self._step} ({text}): {address} went from {before[address]} to {host}, "
                f"and the logs say {said.get(address)}"
            )
        answers = self._answers_that_fit(text, after)
        first, last = (limit(each.question for each in answers) for limit in (min, max))
        silences = [
            longest_silence_s(answers, each, since=first, until=last, interval_s=self._watch_s)
            for each in self.addresses
        ]
        doubles = [longest_double_s(answers, each, interval_s=self._watch_s) for each in self.addresses]
        return Outcome(text, settled_s, max(silences), max(doubles), len(moved))

    def _settle(self, text: str, began_s: float) -> float:
        """Wait until the cluster is well and stays so. Returns the seconds that this took."""
        limit_s = time.monotonic() + SETTLE_LIMIT_S
        good_s: float | None = None
        while True:
            wrong = self.wrong()
            now_s = time.monotonic()
            if wrong:
                good_s = None
                if now_s > limit_s:
                    raise AssertionError(f"step {self._step} ({text}): {wrong}\n{self.logs()}")
            elif good_s is None:
                good_s = now_s
            elif now_s - good_s >= STEADY_S:
                return good_s - began_s
            time.sleep(LOOK_S)

    # -- the present state, and the state that should be --------------------------------------------

    def where(self) -> dict[str, set[str]]:
        """By address, the hosts that have it in their kernel. Unattended hosts do not count."""
        found: dict[str, set[str]] = {address: set() for address in self.addresses}
        for host in set(self.lab.nodes) - self._unattended:
            for address in self._carried(host):
                found[address].add(host)
        return found

    def wrong(self) -> str:
        """What is not as it should be, "" if all is well."""
        found = self.where()
        serving = {host for host in self.lab.nodes if host not in self.broken}
        counts = Counter(host for hosts in found.values() for host in hosts)
        for address, hosts in found.items():
            if len(hosts) != 1 or not hosts <= serving:
                return f"{address} is on {sorted(hosts) or 'no host'}, {sorted(serving)} serve"
        for host in serving:
            if counts[host] < len(self.addresses) // (2 * len(serving)):
                return f"{host} serves only {counts[host]} of {len(self.addresses)} addresses"
        return ""

    def _carried(self, host: str) -> set[str]:
        return self.cluster.hosted(host) if self.lab.power(host) == "on" else set()

    # -- answers and logs ------------------------------------------------------------------------------

    @property
    def _unattended(self) -> set[str]:
        """Hosts that may have no process left to remove addresses. Their kernels must not answer for them."""
        return {host for host, fault in self.broken.items() if fault.name in (FROZEN, KILLED)}

    def _answers_that_fit(self, text: str, where: dict[str, set[str]]) -> list[Answer]:
        """Wait until only an address's own host answers for it. Returns the answers since the last call."""
        answers = self._arp.new_answers()
        asked = max((each.question for each in answers), default=0)
        misfits = ["nobody has answered yet"]

        def fits() -> bool:
            answers.extend(self._arp.new_answers())
            last = max((each.question for each in answers), default=0)
            if last < asked + 3:
                return False
            now: dict[str, set[str]] = {address: set() for address in where}
            for each in answers:
                # All answers to the question before this one have arrived.
                if each.question == last - 1:
                    now[each.address].add(self._cards[each.card])
            misfits[:] = [
                f"{address} is on {hosts}, {now[address]} answer for it"
                for address, hosts in where.items()
                if now[address] != hosts
            ]
            return not misfits

        try:
            wait_until("answers fit", fits, timeout_s=SETTLE_LIMIT_S)
        except LabError:
            raise AssertionError(f"step {self._step} ({text}): {'; '.join(misfits[:5])}") from None
        return answers

    def _reasons(self) -> dict[str, str]:
        """By address, where it went last since the last call, if some log gives a reason."""
        moves: list[tuple[str, str, str]] = []
        for host in self.lab.nodes:
            log = self.cluster.log(host)
            with log.open("rb") as file:
                file.seek(self._log_read.get(host, 0))
                data = file.read()
            self._log_read[host] = self._log_read.get(host, 0) + len(data)
            for line in data.decode(errors="replace").splitlines():
                if found := _MOVES.search(line):
                    moves.append((line[:40], found[1].rpartition(" ")[2], found[2]))
        return {address: target for _when, address, target in sorted(moves)}

    def logs(self) -> str:
        """The ends of all logs."""
        return "\n".join(f"--- {host}\n{self.cluster.log_end(host, 30)}" for host in self.lab.nodes)

    # -- faults and repairs -------------------------------------------------------------------------------

    def tool(self, about: str, *arguments: str) -> None:
        """Run the tool on a node."""
        self._ask(*arguments, "-n", about[1:])

    def _ask(self, *arguments: str) -> None:
        """Run the tool on any healthy node."""
        well = [host for host in self.lab.nodes if host not in self.broken]

        def is_done() -> bool:
            # A node that was repaired just now may not run yet, or may not be connected yet.
            asked = self.random.choice(well)
            return self.cluster.tool(asked, *arguments, check=False).returncode == 0

        wait_until(f"ctdb {' '.join(arguments)} is done", is_done, timeout_s=_TOOL_S)

    def restart(self, host: str) -> None:
        """Kill the daemon and start it again at once."""
        self.cluster.kill(host)
        self.cluster.start(host)

    def kill_helper(self, host: str) -> None:
        """Kill the process that holds the addresses."""
        self._kill(host, "ctdbpy.daemon.helpers.address_helper")

    def kill_guard(self, host: str) -> None:
        """Kill the process that hears heartbeats."""
        self._kill(host, "ctdbpy.daemon.helpers.guard")

    def _kill(self, host: str, module: str) -> None:
        def is_done() -> bool:
            # On a host that was repaired just now it may not run yet.
            argv = ["pkill", "-KILL", "-f", module]
            return self.lab.run(host, argv, timeout_s=_TOOL_S, check=False).returncode == 0

        wait_until(f"{module} of {host} is killed", is_done, timeout_s=_TOOL_S)

    def take_away(self, host: str) -> None:
        """Remove addresses by hand, as an administrator could by mistake."""
        carried = sorted(self._carried(host))
        for address in self.random.sample(carried, min(3, len(carried))):
            self.lab.run(host, ["ip", "addr", "del", f"{address}/24", "dev", "pub0"], timeout_s=_TOOL_S)

    def move_to(self, host: str) -> None:
        """Move addresses with the tool."""
        others = sorted(set(self.addresses) - self._carried(host))
        for address in self.random.sample(others, min(3, len(others))):
            self._ask("moveip", address, host[1:])

    def put_wrongly(self, host: str) -> None:
        """Add addresses of another node by hand."""
        others = sorted(set(self.addresses) - self._carried(host))
        for address in self.random.sample(others, min(3, len(others))):
            self.lab.run(host, ["ip", "addr", "add", f"{address}/24", "dev", "pub0"], timeout_s=_TOOL_S)


def _of_node(name: str, fault: faults.NodeFault, *, is_out: bool = True) -> Fault:
    return Fault(
        name,
        lambda churn, host: fault.begin(churn.cluster, host),
        lambda churn, host: fault.end(churn.cluster, host),
        is_out,
    )


FAULTS: Final = (
    _of_node("loses power", faults.POWER_LOSS),
    _of_node("is unplugged", faults.UNPLUGGED),
    _of_node("has its private cable cut", faults.PRIVATE_SILENT),
    _of_node("has its public cable pulled", faults.PUBLIC_UNPLUGGED, is_out=False),
    _of_node(KILLED, faults.DAEMON_KILLED),
    _of_node(FROZEN, faults.PAUSED),
    Fault(
        "is disabled",
        lambda churn, host: churn.tool(host, "disable"),
        lambda churn, host: churn.tool(host, "enable"),
    ),
    Fault(
        "is stopped",
        lambda churn, host: churn.tool(host, "stop"),
        lambda churn, host: churn.tool(host, "continue"),
        # This node confirms its leader's lease, but no other node's.
        is_out=True,
    ),
    Fault(
        "is banned",
        lambda churn, host: churn.tool(host, "ban", "600"),
        lambda churn, host: churn.tool(host, "unban"),
        is_out=True,
    ),
    Fault("has its daemon started anew", Churn.restart, None),
    Fault("has its address helper killed", Churn.kill_helper, None),
    Fault("has its guard killed", Churn.kill_guard, None),
    Fault("has addresses removed by hand", Churn.take_away, None),
    Fault("has addresses put by hand", Churn.put_wrongly, None),
    Fault("has addresses moved to it", Churn.move_to, None),
)


def report(outcomes: list[Outcome]) -> Iterator[str]:
    """One line for each kind of step: how often it ran, and how long until the cluster was well."""
    kinds: dict[str, list[Outcome]] = defaultdict(list)
    for each in outcomes:
        kind = re.sub(r"^n\d+ ", "", each.step) if ", then " not in each.step else "several at once"
        kinds[kind].append(each)
    yield f"{'what happened':42} {'times':>5} {'well again after':>18} {'silent':>12} {'twice':>6}"
    for kind, found in sorted(kinds.items()):
        settled = sorted(each.settled_s for each in found)
        silent = sorted(each.silence_s for each in found)
        yield (
            f"{kind:42} {len(found):5} {statistics.median(settled):9.2f} {settled[-1]:8.2f} "
            f"{statistics.median(silent):6.1f} {silent[-1]:5.1f} {max(each.double_s for each in found):6.1f}"
        )
    yield f"{sum(each.moved for each in outcomes)} moves of an address, each with its reason in a log"


def main() -> None:
    """One run. The lab is removed in any case."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--steps", type=int, default=200)
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--addresses", type=int, default=100)
    parser.add_argument("--without", action="append", default=[], choices=[each.name for each in FAULTS])
    given = parser.parse_args()
    with Lab(nodes=given.nodes, clients=1) as lab:
        churn = Churn(lab, seed=given.seed, addresses=given.addresses, without=given.without)
        churn.begin()
        churn.run(given.steps)
        print("\n".join(report(churn.outcomes)))


if __name__ == "__main__":
    main()
