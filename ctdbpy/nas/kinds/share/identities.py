# SPDX-License-Identifier: GPL-3.0-or-later
"""Ties the names in a share's lists to the SIDs of their domain's accounts.

The lists have names, which people read. `Share.sids` has the SID of each, and smbd gets that in its place. So
a renamed account keeps its access at once, and its name in the lists can follow later. The entry of a deleted
account keeps its SID, so that a later namesake is not admitted.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

from ctdbpy.nas.access.model.user_lists import PARAMETERS, REFUSING, has_name, is_group, without_name
from ctdbpy.nas.kinds.share.lists import GRANTED_READERS
from ctdbpy.nas.kinds.share.model import DEFAULT, Share
from ctdbpy.servers.facts.domain_accounts import KnownAccounts
from ctdbpy.servers.smb.smb_conf import SID_NAMES, join_list, split_list

_OPTIONS: Final = (*PARAMETERS, GRANTED_READERS)
_ADMINS: Final = "admin users"


def entries_of(share: Share) -> list[str]:
    """All users and groups that a share names, apart from the Domain Admins of its field `admins`."""
    found = [*share.allow, *share.read, *share.write]
    for text in _list_options(share).values():
        found += split_list(text)
    return [each for each in dict.fromkeys(found) if each != share.admins]


def new_entries(share: Share, old: Share | None) -> list[str]:
    """Those of its entries that an earlier value lacks."""
    earlier = entries_of(old) if old else []
    return [each for each in entries_of(share) if each not in earlier]


def followed(share: Share, known: KnownAccounts) -> Share:
    """The share with a SID for each new entry, and with the present names of renamed accounts."""
    tied = {each: share.sid_of(each) or known.sids.get(each.casefold(), "") for each in entries_of(share)}
    new_names = {entry: _present_name(entry, sid, known) for entry, sid in tied.items() if sid}
    sids: dict[str, str] = {}
    # A deleted account leaves its name to a listed one that has been given it.
    for entry in sorted(new_names, key=lambda each: tied[each] not in known.names):
        sid = tied[entry]
        if new_names[entry] == sid or sids.setdefault(new_names[entry].casefold(), sid) != sid:
            new_names[entry] = sid
    return replace(renamed(share, new_names), sids=sids)


def _present_name(entry: str, sid: str, known: KnownAccounts) -> str:
    """A spelling stays for as long as it names its account. Samba would expand a name with a variable."""
    name = known.names.get(sid, entry)
    is_still_right = entry != sid and known.sids.get(entry.casefold()) == sid
    return entry if is_still_right or "%" in name else name


def spelled_once(share: Share, name: str, sid: str) -> tuple[Share, str]:
    """The share with one spelling of an account in all its lists, and that spelling. name: as typed."""
    spellings = [e for e in entries_of(share) if share.sid_of(e) == sid and is_group(e) == is_group(name)]
    name = next(iter(spellings), name)
    share = renamed(share, dict.fromkeys(spellings, name))
    admins = split_list(_list_options(share).get(_ADMINS, ""))
    if share.sid_of(name) not in ("", sid) and has_name(admins, name):
        # The account takes the place of a deleted namesake. A grant decides anew about all other lists.
        share = replace(
            share, options=(share.options or {}) | {_ADMINS: join_list(without_name(admins, name))}
        )
    return replace(share, sids={**share.sids, name.casefold(): sid}), name


def missing_accounts(share: Share, known: KnownAccounts) -> list[str]:
    """The entries whose accounts the domain does not have."""
    found = []
    for entry in entries_of(share):
        sid = share.sid_of(entry) or known.sids.get(entry.casefold())
        is_missing = sid not in known.names if sid else entry in known.unknown
        if is_missing:
            found.append(entry)
    return found


def refused_sids(share: Share) -> set[str]:
    """The SIDs of its lists that take a right."""
    options = _list_options(share)
    entries = [*share.read, *(each for name in REFUSING for each in split_list(options.get(name, "")))]
    return set(filter(None, map(share.sid_of, entries)))


def renamed(share: Share, new_names: Mapping[str, str]) -> Share:
    """The share with other names in its lists. A list without any of them stays as it is written."""

    def rename(entries: list[str]) -> list[str]:
        new = [new_names.get(each, each) for each in entries]
        return entries if new == entries else list(dict.fromkeys(new))

    share = replace(share, allow=rename(share.allow), read=rename(share.read), write=rename(share.write))
    for parameter, text in _list_options(share).items():
        if (new := rename(split_list(text))) != split_list(text):
            share = replace(share, options=(share.options or {}) | {parameter: join_list(new)})
    return share


def with_sids(share: Share, parameters: Mapping[str, str]) -> dict[str, str]:
    """A share's parameters for smbd. A list that refuses keeps each name, too, which stops a namesake."""
    found = dict(parameters)
    for parameter in PARAMETERS.keys() & parameters.keys():
        entries = split_list(parameters[parameter])
        if any(map(share.sid_of, entries)):
            found[parameter] = join_list(_for_smbd(share, entries, keeps_names=parameter in REFUSING))
    if named := [f"{share.sid_of(each)}={each}" for each in entries_of(share) if share.sid_of(each)]:
        found[SID_NAMES] = join_list(named)
    return found


def _for_smbd(share: Share, entries: list[str], *, keeps_names: bool) -> Iterable[str]:
    found = [share.sid_of(each) or each for each in entries]
    return dict.fromkeys([*found, *entries] if keeps_names else found)


def _list_options(share: Share) -> dict[str, str]:
    return {
        name: text for name, text in (share.options or {}).items() if name in _OPTIONS and text != DEFAULT
    }
