# SPDX-License-Identifier: GPL-3.0-or-later
"""What each client of an export may do, in the spelling of /etc/exports: `HOST` or `HOST(OPTION,…)`.

This module does no I/O. Its functions raise InvalidArgument.

Source: exports(5), and support/nfs/exports.c of nfs-utils 2.8.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Final, Self

from ctdbpy.errors import InvalidArgument

FLAVORS: Final = ("sys", "krb5", "krb5i", "krb5p")
#: The uid and gid of a squashed user.
NOBODY: Final = 65534
#: The options that only the kernel's server has. None of these says who is admitted.
KERNEL_OPTIONS: Final = (
    *("fsid", "async", "subtree_check", "no_wdelay", "nohide", "crossmnt", "no_acl", "insecure_locks"),
    *("mountpoint", "nordirplus", "pnfs", "security_label"),
)
#: For each switch: its field of a rule, and the value.
_RIGHTS: Final = {
    "ro": ("read_only", True),
    "rw": ("read_only", False),
    "root_squash": ("root_squash", True),
    "no_root_squash": ("root_squash", False),
    "all_squash": ("all_squash", True),
    "no_all_squash": ("all_squash", False),
    "secure": ("privileged_port", True),
    "insecure": ("privileged_port", False),
}
#: The defaults of the kernel's server, each with the option that it cancels.
_DEFAULTS: Final = {
    "sync": "async",
    "no_subtree_check": "subtree_check",
    "wdelay": "no_wdelay",
    "hide": "nohide",
    "acl": "no_acl",
    "nocrossmnt": "crossmnt",
    "secure_locks": "insecure_locks",
    "no_pnfs": "pnfs",
}
_ALIASES: Final = {"mp": "mountpoint", "auth_nlm": "secure_locks", "no_auth_nlm": "insecure_locks"}
#: A host name, also with wildcards, or a netgroup.
_NAME: Final = re.compile(
    r"(?![.-])(?:[\w.*?-]|\[\^?[\w.-]{1,64}\]){1,253}|@[A-Za-z_][\w.-]{0,252}", re.ASCII
)
#: Such a name is a mistyped address, or a pattern for addresses.
_LIKE_AN_ADDRESS: Final = re.compile(r"[\d\[][^A-Za-z]*|(?:\d+\.){3}[^.]*")
#: Servers try the rules one by one for each request.
_RULES_MAX: Final = 500


@dataclass(frozen=True, slots=True)
class Rule:
    """The defaults are those of /etc/exports. None and "" leave the choice to the server.

    sec: flavors, with colons between them. further: those of `KERNEL_OPTIONS`, each with its value or "".
    """

    host: str = "*"
    read_only: bool = True
    root_squash: bool = True
    privileged_port: bool | None = True
    sec: str = ""
    all_squash: bool = False
    anonuid: int | None = None
    anongid: int | None = None
    further: dict[str, str] = field(default_factory=dict)

    def __str__(self) -> str:
        return f"{self.host}({','.join(self.options)})"

    @property
    def options(self) -> list[str]:
        """`ro` or `rw`, and what differs from the defaults."""
        values = {"anonuid": self.anonuid, "anongid": self.anongid, "sec": self.sec or None, **self.further}
        return [
            "ro" if self.read_only else "rw",
            *["no_root_squash"] * (not self.root_squash),
            *["all_squash"] * self.all_squash,
            *(f"{name}={value}".rstrip("=") for name, value in values.items() if value is not None),
            *["insecure"] * (self.privileged_port is False),
        ]

    @property
    def precedence(self) -> int:
        """Of the rules that match a client, the first one with the lowest number applies."""
        if self.host == "*":
            return 4
        if self.host.startswith("@"):
            return 3
        if set(self.host) & set("*?["):
            return 2
        return int("/" in self.host)

    @property
    def is_host_name(self) -> bool:
        """Whether its host is one name, which a server has to resolve."""
        return self.precedence == 0 and not _network(self.host)

    @property
    def is_pattern(self) -> bool:
        return self.precedence == 2

    def covers(self, host: str) -> bool:
        """Whether it certainly matches all clients that the host of another rule stands for."""
        if self.host.lower() in ("*", host.lower()):
            return True
        own, other = _network(self.host), _network(host)
        if own and other:
            return own.prefixlen <= other.prefixlen and other.network_address in own
        return self.is_pattern and Rule(host).is_host_name and bool(self.matches("", [host]))

    def matches(self, address: str, names: Sequence[str]) -> bool | None:
        """Whether its host stands for the client with this address and these host names.

        None if that cannot be told: for a netgroup, and for a name if the client has none.
        """
        if self.host == "*":
            return True
        if network := _network(self.host):
            client = ip_address(address)
            return (getattr(client, "ipv4_mapped", None) or client) in network
        if self.host.startswith("@") or not names:
            return None
        known = [each.lower().removesuffix(".") for each in names]
        if self.is_host_name:
            # The resolver completes a short name.
            known += [each.partition(".")[0] for each in known]
        pattern = self.host.lower().removesuffix(".").replace("[^", "[!")
        return any(fnmatchcase(each, pattern) for each in known)

    def may_overlap(self, other: Rule) -> bool:
        """Whether a client could match both. A name may stand for any address."""
        own, others = _network(self.host), _network(other.host)
        return not (own and others) or own.overlaps(others)

    def completed(self, defaults: Rule) -> Self:
        """With a server's choices for what it leaves open."""
        names = ("privileged_port", "sec", "anonuid", "anongid")
        left_open = [name for name in names if getattr(self, name) in (None, "")]
        return replace(self, **{name: getattr(defaults, name) for name in left_open})

    def with_options(self, text: str) -> Self:
        """The last of two opposite options wins."""
        first, *later = re.split(",(?=sec=)", text)
        rule = self._with_words(first)
        has_flavors = first.startswith("sec=")
        for part in later:
            following = rule._with_words(part)
            if has_flavors:
                if replace(following, sec=rule.sec, further=rule.further) != rule:
                    raise InvalidArgument(
                        "cannot use 'sec=' twice with different rights; give all flavors the same"
                    )
                following = replace(following, sec=normalize_sec(f"{rule.sec}:{following.sec}"))
            rule, has_flavors = following, True
        return rule

    def _with_words(self, text: str) -> Self:
        rule = self
        for word in filter(None, text.split(",")):
            name, _, value = word.partition("=")
            name = _ALIASES.get(name, name)
            if word in _RIGHTS:
                rule = replace(rule, **dict([_RIGHTS[word]]))  # type: ignore[arg-type]
            elif name in ("anonuid", "anongid"):
                rule = replace(rule, **{name: parse_id(value)})  # type: ignore[arg-type]
            elif name == "sec" and value:
                rule = replace(rule, sec=normalize_sec(value))
            elif name in _DEFAULTS and not value:
                rule = replace(rule, further={n: v for n, v in rule.further.items() if n != _DEFAULTS[name]})
            elif name in KERNEL_OPTIONS and re.fullmatch(r"[\w./:-]*", value):
                further = rule.further | {name: "0" if re.fullmatch("fsid=(root|(0x)?0+)", word) else value}
                rule = replace(rule, further=dict(sorted(further.items())))
            else:
                raise InvalidArgument(
                    f"a managed export cannot have the option {word!r}; correct or remove it"
                )
        return rule


@dataclass(frozen=True, slots=True)
class ServedExport:
    """What a server does with a directory of its node.

    Attributes:
        rules: The first one that matches a client applies. They have the server's defaults filled in.
        doubt: Why the rules may not say everything, or "".
        manages_gids: The server looks up a user's groups, and ignores those that the client names.
    """

    path: str
    rules: tuple[Rule, ...]
    doubt: str = ""
    manages_gids: bool = False


def split(client: str) -> tuple[str, str]:
    """The host and the options. Either may be empty."""
    if not (found := re.fullmatch(r"([^()]*)(?:\(([^()]*)\))?", client)):
        raise InvalidArgument(f"cannot export to {client!r}: write HOST(OPTION,OPTION), without blanks")
    return found[1], found[2] or ""


def resolve(clients: Iterable[str], export: Rule) -> list[Rule]:
    """The rules in the order in which they apply. export: the rights of a client without options.

    A client with options has those of /etc/exports instead. It only inherits `sec` and `further`, and cannot
    write to an export that is read-only.
    """
    found = []
    for host, options in map(split, clients):
        rule = replace(export, host=host)
        if options:
            rule = Rule(host, sec=export.sec, further=export.further).with_options(options)
        found.append(replace(rule, read_only=rule.read_only or export.read_only))
    return sorted(found, key=lambda each: each.precedence)


def in_force(rules: Sequence[Rule]) -> tuple[list[Rule], list[Rule]]:
    """Split the rules of /etc/exports into those that can apply, and those that an earlier one overrules."""
    _require_few(len(rules))
    kept: list[Rule] = []
    overruled: list[Rule] = []
    for rule in rules:
        # A network of one address comes after that address, wherever it stands.
        earlier = [each for each in rules if (each.precedence, rule.precedence) == (0, 1)]
        earlier += [each for each in kept if each.precedence == rule.precedence]
        winner = next((each for each in earlier if each.covers(rule.host)), None)
        if winner is None:
            kept.append(rule)
        elif winner.options != rule.options:
            overruled.append(rule)
        elif not rule.covers(winner.host):
            kept.append(rule)
    return kept, overruled


def lift_sec(rules: list[Rule]) -> tuple[str, list[Rule]]:
    """Move flavors that all rules have to their export, so that a client that is added needs them, too."""
    if len({each.sec for each in rules}) != 1:
        return "", rules
    return rules[0].sec, [replace(each, sec="") for each in rules]


def normalize_clients(clients: Iterable[str]) -> list[str]:
    """Clients in a form that both servers read alike."""
    found: dict[str, str] = {}
    networks = []
    for client in _rejoined(clients):
        given, text = split(client)
        if given != given.strip() or (text and not given):
            raise InvalidArgument(f"cannot export to {client!r}: put the host right before the parenthesis")
        options = str(Rule("").with_options(text)) if "(" in client else ""
        if found.setdefault(host := _normalize_host(given), options) != options:
            raise InvalidArgument(f"cannot export to {host!r} twice, with different options")
        networks += [(ip_network(host), options)] if "/" in given else []
    if not found:
        raise InvalidArgument("cannot export to no client: give a network such as 192.0.2.0/24")
    if any(found.values()):
        _require_few(max(len(found), len(networks)))
        _require_reachable(networks)
    return [host + options for host, options in found.items()]


def normalize_sec(text: str) -> str:
    flavors = re.split("[:,]", text.lower().replace(" ", "")) if text else []
    if unknown := [each for each in flavors if each not in FLAVORS]:
        raise InvalidArgument(f"cannot use the security flavor {unknown[0]!r}: give {', '.join(FLAVORS)}")
    return ":".join(dict.fromkeys(flavors))


def network_for_pattern(host: str) -> str:
    """The network that is meant by a pattern such as 192.0.2.*, or ""."""
    found = re.fullmatch(r"((?:\d{1,3}\.){1,3})\*(?:\.\*)*", host)
    if not found or host.count(".") > 3:
        return ""
    count = found[1].count(".")
    return f"{found[1]}{'.'.join('0' * (4 - count))}/{8 * count}"


def parse_id(text: str) -> int:
    """Old files have -2 for nobody. -1 is no id."""
    if text != "-2" and not (re.fullmatch("[0-9]{1,10}", text) and int(text) < (1 << 32) - 1):
        raise InvalidArgument(f"cannot use {text!r} as an anonymous uid or gid: give a number")
    return int(text) % (1 << 32)


def expressible_without_options(rules: Iterable[Rule]) -> list[Rule]:
    """The rules whose hosts gain nothing if they only get the least of their rights to write and of root."""
    kept: list[Rule] = []
    dropped: list[Rule] = []
    for each in rules:
        is_plain = not each.all_squash and "sys" in (each.sec or "sys")
        # The hosts of a dropped rule would match a later one instead.
        (kept if is_plain and not any(map(each.may_overlap, dropped)) else dropped).append(each)
    return kept


def _require_few(count: int) -> None:
    if count > _RULES_MAX:
        raise InvalidArgument(f"cannot have {count} rules in an export: the most is {_RULES_MAX}")


def _require_reachable(networks: list[tuple[IPv4Network | IPv6Network, str]]) -> None:
    for index, (inner, options) in enumerate(networks):
        for outer, others in networks[:index]:
            if options != others and outer.prefixlen < inner.prefixlen and outer.overlaps(inner):
                raise InvalidArgument(
                    f"cannot give '{inner}' other options than '{outer}': the first network that "
                    "matches applies, so put the smaller one first"
                )


def _rejoined(clients: Iterable[str]) -> Iterator[str]:
    """A list in YAML or in a form is split at the commas between options, too."""
    parts: list[str] = []
    for each in clients:
        parts.append(each)
        if "(" not in parts[0] or ")" in each:
            yield ",".join(parts)
            parts = []
    if parts:
        yield ",".join(parts)


def _normalize_host(host: str) -> str:
    network = _network(host)
    if network and "%" not in host:
        if network.num_addresses > 1:
            return str(network)
        if not network.network_address.is_unspecified:
            return str(network.network_address)
    if _NAME.fullmatch(host) and not _LIKE_AN_ADDRESS.fullmatch(host):
        return host
    if meant := network_for_pattern(host):
        raise InvalidArgument(
            f"cannot export to {host!r}: the kernel's server compares a pattern only with names, so that "
            f"admits no host; write {meant}, or remove it"
        )
    raise InvalidArgument(
        f"cannot export to {host!r}: give an address, a network such as 192.0.2.0/24, "
        "a host name, @NETGROUP, or '*' for all"
    )


@lru_cache(maxsize=4 * _RULES_MAX)
def _network(host: str) -> IPv4Network | IPv6Network | None:
    with suppress(ValueError):
        return ip_network(host)
    return None
