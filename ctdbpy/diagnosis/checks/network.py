# SPDX-License-Identifier: GPL-3.0-or-later
"""Diagnoses why nodes cannot reach each other: probes the port, and finds firewall rules that block it."""

from __future__ import annotations

import errno
import ipaddress
import socket
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from typing import Any, Final

from ctdbpy.errors import HostError
from ctdbpy.host.ip import netlink, nftables
from ctdbpy.host.ip.announcements import pack_address

#: Ample: a node in the same rack answers a thousand times faster.
CONNECT_TIMEOUT_S: Final = 2.0
#: The daemon's own table. It blocks the traffic of addresses that this host must not use any more.
OWN_TABLE: Final = "ctdbpy"
#: Firewall managers, and the command of each that opens a port. Rules that a manager has made must be changed
#: with that command, not with nft. The names of their tables or chains contain the manager's name.
_MANAGERS: Final = {
    "firewalld": "firewall-cmd --permanent --add-port={port}/tcp --add-port={port}/udp",
    "ufw": "ufw allow {port}",
}
#: The same for a port that needs only TCP.
_MANAGERS_TCP: Final = {
    "firewalld": "firewall-cmd --permanent --add-port={port}/tcp",
    "ufw": "ufw allow {port}/tcp",
}
_FAMILIES: Final = ("ip", "ip6", "inet")
_OTHER_TRANSPORTS: Final = ("icmp", "icmpv6", "igmp", "sctp", "dccp", "udplite", "esp", "ah")
#: Stands for the port of a connection's other end, which Linux chooses from 32768 to 60999.
_EPHEMERAL_PORT: Final = 45000

_Address = ipaddress.IPv4Address | ipaddress.IPv6Address


def diagnose_port(own_address: str, address: str, port: int) -> str:
    """Try to connect to a node's port, and explain the result."""
    try:
        with socket.create_connection((address, port), CONNECT_TIMEOUT_S, source_address=(own_address, 0)):
            return (
                f"TCP port {port} of {address} can be reached from here, so a daemon is there; "
                "it hangs, refuses this node, or cannot connect back: run 'ctdbctl config check' there too"
            )
    except TimeoutError:
        return (
            f"TCP port {port} of {address} does not answer within {CONNECT_TIMEOUT_S:g} s: the host is down, "
            "or a firewall drops the packets or their replies; run 'ctdbctl config check' on both hosts, "
            "and if it names no rule, read 'nft list ruleset' and check the network between them"
        )
    except ConnectionRefusedError:
        return (
            f"TCP port {port} of {address} is refused: no daemon runs there, "
            "or a firewall there rejects it; start ctdbpyd, or run 'ctdbctl config check' there"
        )
    except OSError as error:
        if error.errno in (errno.EHOSTUNREACH, errno.ENETUNREACH):
            return (
                f"{address} cannot be reached: {error.strerror}; is the host on, is the private network up?"
            )
        return f"TCP port {port} of {address} cannot be reached: {error.strerror or error}"


def interface_of(address: str) -> str:
    """The interface of this host that has the address; "" if none has it, or the kernel cannot be asked."""
    try:
        return next((link.name for each, link in assigned_addresses() if each == pack_address(address)), "")
    except (HostError, OSError):
        return ""


def assigned_addresses() -> list[tuple[bytes, netlink.Link]]:
    """This host's addresses in packed form, each with its interface. Raises HostError, OSError."""
    with closing(netlink.Netlink()) as route:
        links = netlink.links(route)
        return [(each.address, links[each.index]) for each in netlink.addresses(route) if each.index in links]


def firewall_problems(
    port: int, own_address: str, addresses: Sequence[str], protocols: Sequence[str] = ("tcp", "udp")
) -> list[str]:
    """Find rules of this host's packet filter that block the port for other nodes.

    own_address: Where packets of other nodes arrive, "" if that is not known.
    addresses: Those of all nodes.

    nft lists the rules, including those of iptables. Without nft nothing is found. Raises HostError if nft
    fails, or if its output is not understood.
    """
    interface = own_address and interface_of(own_address)
    sources = [each for each in addresses if each != own_address] or [""]
    with _reading_ruleset() as ruleset:

        def find(protocol: str, *, is_reply: bool) -> list[str]:
            packets = (Packet(protocol, port, interface, is_reply, each, own_address) for each in sources)
            return list(dict.fromkeys(rule for each in packets for rule in blocking_rules(ruleset, each)))

        return [
            f"the firewall of this host blocks {protocol.upper()} port {port}: {blocked}"
            for protocol in protocols
            for blocked in find(protocol, is_reply=False)
        ] or [
            f"the firewall of this host blocks replies from TCP port {port}: {blocked}"
            for blocked in find("tcp", is_reply=True)
        ]


def web_ui_blocks(port: int) -> list[str]:
    """Find rules that keep all other hosts from this TCP port. Raises as `firewall_problems` does."""
    with _reading_ruleset() as ruleset:
        return list(blocking_rules(ruleset, Packet("tcp", port, is_of_node=False)))


@contextmanager
def _reading_ruleset() -> Iterator[list[Mapping[str, Any]]]:
    """Yield the rules of the packet filter. Raises HostError, also if the block does not understand them."""
    try:
        yield nftables.list_ruleset(_FAMILIES, skip_table=OWN_TABLE)
    except (KeyError, TypeError, ValueError, AttributeError) as error:
        raise HostError(
            f"cannot inspect the firewall: the output of 'nft' has an unknown format: {error}"
        ) from error


# -- the packet filter ----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class _Rule:
    handle: int
    expressions: tuple[Mapping[str, Any], ...]


@dataclass(frozen=True, slots=True)
class _Chain:
    family: str
    table: str
    name: str
    policy: str
    is_input: bool
    rules: list[_Rule]

    def __str__(self) -> str:
        return f"'{self.family} {self.table} {self.name}'"


@dataclass(frozen=True, slots=True)
class Packet:
    """The first packet of a new connection from another node. Interface and addresses are "" if unknown.

    is_reply: Instead, the answer from another node's port to a connection of this host.
    is_of_node: False for the connection of an administrator's computer.
    """

    protocol: str
    port: int
    interface: str = ""
    is_reply: bool = False
    source: str = ""
    destination: str = ""
    is_of_node: bool = True

    def has_family(self, family: str) -> bool:
        """Whether tables and matches of this nftables family may apply."""
        return not self.source or family in ("inet", "ip6" if ":" in self.source else "ip")

    @property
    def port_field(self) -> str:
        return "sport" if self.is_reply else "dport"


class _Chains(dict[tuple[str, str, str], _Chain]):
    """All chains by family, table and name."""


def blocking_rules(ruleset: list[Mapping[str, Any]], packet: Packet) -> Iterator[str]:
    """For each chain of incoming packets: the rule that blocks the packet, and a command that opens the port.

    A rule may have conditions that are not known here, such as a named set. If such a rule
    accepts, it counts as one that lets nodes in. If it drops, it counts as one for other hosts.
    """
    chains = _Chains()
    for each in ruleset:
        if (chain := each.get("chain")) is not None:
            key = (chain["family"], chain["table"], chain["name"])
            is_input = chain.get("hook") == "input" and chain["family"] in _FAMILIES
            chains[key] = _Chain(*key, chain.get("policy", "accept"), is_input, [])
        elif (rule := each.get("rule")) is not None:
            key = (rule["family"], rule["table"], rule["chain"])
            chains[key].rules.append(_Rule(rule["handle"], tuple(rule["expr"])))
    for chain in chains.values():
        if not (chain.is_input and packet.has_family(chain.family)):
            continue
        verdict = _evaluate_chain(chains, chain, packet, depth=0)
        if verdict is None and chain.policy == "drop":
            verdict = f"the policy of chain {chain} is drop, and no rule accepts it"
        if verdict:
            yield f"{verdict}; open it with {_open_port_advice(chain, packet)}"


def _evaluate_chain(chains: _Chains, chain: _Chain, packet: Packet, depth: int) -> str | None:
    """What a chain does with a packet: "" if it accepts it, the reason if it blocks it, None if neither."""
    if depth > len(chains):
        return None
    for rule in chain.rules:
        matches: bool | None = True
        for expression in rule.expressions:
            if "match" in expression:
                result = _match(expression["match"], packet)
                matches = False if result is False or matches is False else (result and matches)
            elif _is_unknown_condition(expression):
                matches = None
            if matches is False:
                break
            for word, verb in (("drop", "drops"), ("reject", "rejects")):
                if word in expression and matches:
                    return f"the rule with handle {rule.handle} of chain {chain} {verb} it"
            if "accept" in expression:
                return ""
            for word in ("jump", "goto"):
                if word in expression:
                    key = (chain.family, chain.table, expression[word]["target"])
                    verdict = _evaluate_chain(chains, chains[key], packet, depth + 1)
                    if verdict == "" or (verdict and matches):
                        return verdict
            if "return" in expression and matches:
                return None
    return None


def _is_unknown_condition(expression: Mapping[str, Any]) -> bool:
    """True for a rate limit, or a module of iptables, of which nft does not list the options."""
    if "xt" in expression:
        return (expression["xt"] or {}).get("name") != "comment"
    return "limit" in expression


def _match(match: Mapping[str, Any], packet: Packet) -> bool | None:
    """Whether the packet matches. None if that depends on something not known here."""
    left, right = match["left"], match["right"]
    if not isinstance(left, Mapping):
        return None
    if (payload := left.get("payload")) is not None and "protocol" in payload:
        if payload["protocol"] in ("tcp", "udp", "th"):
            if payload["protocol"] not in (packet.protocol, "th"):
                return False
            matches = _matches_port(payload["field"], right, packet)
        elif payload["protocol"] in ("ip", "ip6"):
            if not packet.has_family(payload["protocol"]):
                return False
            matches = _matches_ip_header(payload["field"], right, packet)
        else:
            return False if payload["protocol"] in _OTHER_TRANSPORTS else None
    elif (meta := left.get("meta")) is not None and meta["key"] == "l4proto":
        matches = _contains(right, packet.protocol)
    elif (meta := left.get("meta")) is not None and meta["key"] in ("iif", "iifname"):
        matches = _matches_interface(right, packet.interface)
    elif (ct := left.get("ct")) is not None and ct["key"] == "state":
        matches = _contains(right, "established" if packet.is_reply else "new")
    elif (ct := left.get("ct")) is not None and ct["key"] == "status" and right == "dnat":
        matches = False
    else:
        matches = None
    if matches is None:
        return None
    return not matches if match.get("op") == "!=" else matches


def _matches_port(field: str, right: Any, packet: Packet) -> bool | None:
    if field == packet.port_field:
        return _contains(right, packet.port)
    if packet.protocol == "tcp" and field in ("sport", "dport"):
        return _contains(right, _EPHEMERAL_PORT)
    return None


def _matches_ip_header(field: str, right: Any, packet: Packet) -> bool | None:
    if field in ("protocol", "nexthdr"):
        return _contains(right, packet.protocol)
    address = {"saddr": packet.source, "daddr": packet.destination}.get(field)
    return _contains(right, ipaddress.ip_address(address)) if address else None


def _matches_interface(right: Any, interface: str) -> bool | None:
    """Whether the packet arrives on an interface that a rule names, perhaps as "eth*"."""
    if right == "lo":
        return False  # Nodes do not talk over the loopback.
    if not interface:
        return None
    if isinstance(right, str) and right.endswith("*"):
        return interface.startswith(right[:-1])
    return _contains(right, interface)


def _contains(right: Any, value: int | str | _Address) -> bool | None:
    """Whether a value, list, range, prefix or set contains `value`. None for a named set."""
    if isinstance(right, Mapping):
        if "range" in right and isinstance(value, _Address):
            first, last = (int(ipaddress.ip_address(each)) for each in right["range"])
            return first <= int(value) <= last
        if "range" in right:
            low, high = right["range"]
            return low <= value <= high if isinstance(low, int) and isinstance(value, int) else None
        if "prefix" in right and isinstance(value, _Address):
            return value in ipaddress.ip_network((right["prefix"]["addr"], right["prefix"]["len"]), False)
        if "set" in right:
            return _contains(right["set"], value)
        return None
    if isinstance(right, list):
        found = [_contains(each, value) for each in right]
        return True if True in found else (None if None in found else False)
    if isinstance(right, str) and right.startswith("@"):
        return None
    return value == (ipaddress.ip_address(right) if isinstance(value, _Address) else right)


def _open_port_advice(chain: _Chain, packet: Packet) -> str:
    commands = _MANAGERS if packet.is_of_node else _MANAGERS_TCP
    for manager, command in commands.items():
        if chain.table == manager or chain.name.startswith(f"{manager}-") or _is_managed_by(chain, manager):
            return f"'{command.format(port=packet.port)}'"
    # Any host can choose its source port, and would reach all ports of this one.
    state = " ct state established" if packet.is_reply else ""
    rule = f"{packet.protocol} {packet.port_field} {packet.port}{state} accept"
    peers = "the nodes" if packet.is_of_node else "your administrators"
    return (
        f"'nft insert rule {chain.family} {chain.table} {chain.name} {rule}'; that admits all hosts until "
        f"the next boot, so then admit only {peers} in the firewall's configuration"
    )


def _is_managed_by(chain: _Chain, manager: str) -> bool:
    """Whether the chain jumps to chains of this manager, as iptables' chains do to those of ufw."""
    targets = (
        expression[word]["target"]
        for rule in chain.rules
        for expression in rule.expressions
        for word in ("jump", "goto")
        if word in expression
    )
    return any(target.startswith(f"{manager}-") for target in targets)
