# SPDX-License-Identifier: GPL-3.0-or-later
"""Asks the domain about its accounts. Functions raise ServiceError.

Without a controller, winbindd can take minutes for one lookup. So callers first check that one answers.

Source: wbinfo(1), net(8), and [MS-ADA3] on tokenGroups and userAccountControl.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.runtime import commands
from ctdbpy.servers.domain import ads
from ctdbpy.servers.facts.domain_accounts import DOMAIN_SID, KnownAccounts
from ctdbpy.servers.smb import accounts
from ctdbpy.servers.smb.smb_conf import SambaConfiguration

_PING_TIMEOUT_S: Final = 5.0
_TIMEOUT_S: Final = 20.0
#: So many SIDs go into one request.
_BATCH_MAX: Final = 500
#: By the type of a SID, its sign in Samba's lists.
_SIGNS: Final = {"SID_USER": "", "SID_DOM_GROUP": "@", "SID_ALIAS": "@"}
_ACCOUNT_DISABLED: Final = 0x2


class NoController(ServiceError):
    """The answer would need a domain controller."""

    def __init__(self) -> None:
        super().__init__("no domain controller answers; see 'ctdbctl domain status'")


@dataclass(frozen=True, slots=True)
class DomainUser:
    """What a controller says of a user. groups: their SIDs; none if this computer may not read them."""

    groups: frozenset[str]
    is_disabled: bool


def is_member(configuration: SambaConfiguration) -> bool:
    """Whether Samba is a member of an Active Directory domain."""
    return bool(ads.configured_realm(configuration.sections["global"]))


def ping(timeout_s: float = _PING_TIMEOUT_S) -> str:
    """The controller that answers on winbindd's connection, or "". This raises nothing."""
    try:
        output = commands.run(["wbinfo", "--ping-dc"], timeout_s=timeout_s).output
    except ServiceError:
        return ""
    found = re.search(r'"(.+)"', output)
    return found[1] if found else "unknown"


def require_controller(configuration: SambaConfiguration) -> None:
    """Raise NoController if Samba is a member of a domain, and reaches no controller."""
    if is_member(configuration) and not ping():
        raise NoController


def are_local(entries: Collection[str]) -> bool:
    """Whether all these users and @groups are in this host's own files."""
    return not entries or {each.lstrip("@+") for each in entries} <= _local_names()


def look_up(
    entries: Collection[str], stored: Collection[str], configuration: SambaConfiguration
) -> KnownAccounts:
    """Find the accounts of the entries of Samba's lists. stored: the SIDs that they have so far."""
    separator = _separator(configuration)
    own_name = configuration.text("global", "netbios name").casefold()
    has_default = configuration.value("global", "winbind use default domain") == "yes"
    local = _local_names() if has_default else set()
    found = KnownAccounts(names=names_of({*stored, *filter(DOMAIN_SID.fullmatch, entries)}, configuration))
    current = {name.casefold(): sid for sid, name in found.names.items()}
    for entry in entries:
        name = entry.lstrip("@+")
        is_qualified = separator in name or "@" in name
        if DOMAIN_SID.fullmatch(entry) or entry.casefold() in current:
            found.sids[entry.casefold()] = current.get(entry.casefold(), entry)
        elif (is_qualified or (has_default and name not in local)) and not set(entry) & set("%&"):
            sid, kind = _sid_of(name)
            if DOMAIN_SID.fullmatch(sid) and _SIGNS.get(kind) == ("@" if name != entry else ""):
                found.sids[entry.casefold()] = sid
            elif not sid and is_qualified and not accounts.is_known(entry):
                found.unknown.append(entry)
    found.names |= names_of(set(found.sids.values()) - found.names.keys(), configuration)
    # The server's own users have such SIDs, too.
    own = {e for e, name in found.names.items() if domain_in(name, configuration).casefold() == own_name}
    found.sids = {key: sid for key, sid in found.sids.items() if sid not in own}
    return found


def names_of(sids: Collection[str], configuration: SambaConfiguration) -> dict[str, str]:
    """By SID, the present name of each user or @group whose domain answers, and has it.

    `wbinfo --lookup-sids` would be simpler, but crashes in Samba 4.25.
    """
    found = {}
    for domain, same in groupby(sorted(sids), domain_of):
        for rids in _batches([each.rpartition("-")[2] for each in same]):
            with suppress(ServiceError):  # It also fails if the domain has none of them.
                output = _wbinfo(f"--domain={domain}", f"--lookup-rids={rids}")
                prefix = "".join(re.findall(r"(?m)^Domain: (.*)", output)) + _separator(configuration)
                for rid, name, kind in re.findall(r"(?m)^ *(\d+): (.*) \((\w+)\)$", output):
                    if kind in _SIGNS:
                        found[f"{domain}-{rid}"] = f"{_SIGNS[kind]}{prefix}{name}"
    return found


def ids_of(sids: Collection[str]) -> dict[str, int]:
    """By SID, the uid or gid of each that has one."""
    found: dict[str, int] = {}
    for batch in _batches(sorted(sids)):
        listed = re.findall(r"(?m)^(\S+) -> \S+ (\d+)$", _wbinfo(f"--sids-to-unix-ids={batch}"))
        found |= {sid: int(number) for sid, number in listed}
    return found


def domain_of(sid: str) -> str:
    """The SID of an account's domain."""
    return sid.rpartition("-")[0]


def domain_in(name: str, configuration: SambaConfiguration) -> str:
    """The domain in a name that winbindd has given."""
    domain, separator, _ = name.removeprefix("@").partition(_separator(configuration))
    return domain if separator else ""


def own_domain_sid(configuration: SambaConfiguration) -> str:
    """The SID of the domain that Samba is a member of."""
    output = _wbinfo(f"--domain-info={configuration.text('global', 'workgroup')}")
    return "".join(re.findall(r"S-1-5-21-[\d-]+", output)[:1])


def read_user(sid: str, domain: str) -> DomainUser:
    """Ask a controller of the user's domain itself, and none of winbindd's caches."""
    attributes = ("tokenGroups", "userAccountControl")
    output = ads.run("sid", sid, *attributes, "--machine-pass", f"--target-workgroup={domain}")
    groups = re.findall(r"(?m)^tokenGroups: (S-\S+)", output)
    flags = re.search(r"(?m)^userAccountControl: (\d+)", output)
    return DomainUser(frozenset(groups), bool(flags and int(flags[1]) & _ACCOUNT_DISABLED))


def _sid_of(name: str) -> tuple[str, str]:
    """A name's SID and its type; or two empty texts."""
    result = commands.run(["wbinfo", f"--name-to-sid={name}"], timeout_s=_TIMEOUT_S, check=False)
    found = re.match(r"(S-\S+) (\w+)", result.output)
    return (found[1], found[2]) if found else ("", "")


def _wbinfo(*options: str) -> str:
    return commands.run(["wbinfo", *options], timeout_s=_TIMEOUT_S, title="wbinfo").output


def _batches(items: list[str]) -> Iterator[str]:
    for start in range(0, len(items), _BATCH_MAX):
        yield ",".join(items[start : start + _BATCH_MAX])


def _separator(configuration: SambaConfiguration) -> str:
    return configuration.text("global", "winbind separator") or "\\"


def _local_names() -> set[str]:
    texts = (Path("/etc", name).read_text("utf-8", "replace") for name in ("passwd", "group"))
    return {line.partition(":")[0] for text in texts for line in text.splitlines()}
