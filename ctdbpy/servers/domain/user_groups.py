# SPDX-License-Identifier: GPL-3.0-or-later
"""The job that lets a change of a domain user's groups count on this node, also without a login.

Three caches stand between the controller and an NFS request:

    winbindd's record of a login   never expires, so the job deletes it once the controller gives the groups
    winbindd's other cache         expires after `winbind cache time`
    the NFS server's cache         is emptied when the job sees that the groups of a user have changed

The job asks only about users whom winbindd has been asked about, and changes nothing without a controller.

Source: Samba's source3/libsmb/samlogon_cache.c, and winbindd_cache.c and wb_lookupusergroups.c of winbindd.
"""

from __future__ import annotations

import os
import pwd
import time
import zlib
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.runtime import commands, supervisor
from ctdbpy.runtime.declarations import Outcome
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers.domain import directory
from ctdbpy.servers.domain.directory import domain_of
from ctdbpy.servers.domain.subject import GROUPS_INTERVAL_S
from ctdbpy.servers.facts.domain_accounts import DOMAIN_SID
from ctdbpy.servers.smb import configuration_cache
from ctdbpy.servers.smb.domain_state import GROUPS_CHANGED_S
from ctdbpy.servers.smb.smb_conf import SambaConfiguration
from ctdbpy.store.tdb import Tdb

#: A user who logs in again and again costs only one query in this time.
_ASK_AGAIN_S: Final = 180
#: After a wave of logins, a run leaves further records to the next one.
_RECORDS_TIMEOUT_S: Final = 45
#: A longer lookup means that winbindd has lost its controller, and may answer with too few groups.
_LOOKUP_MAX_S: Final = 5.0
_TIMEOUT_S: Final = 20.0
_NFS: Final = "60.nfs"


@dataclass(slots=True)
class _Memory:
    """What the last runs have seen. Times are monotonic, and users are SIDs.

    Attributes:
        asked_s: When the controller was last asked about a record.
        refused: Why a record has had to stay.
        groups: The checksum of each user's gids, as the NFS server gets them.
        is_suspect: The NFS server may have other groups than these.
    """

    asked_s: dict[str, float] = field(default_factory=dict)
    refused: dict[str, str] = field(default_factory=dict)
    groups: dict[str, int] = field(default_factory=dict)
    compared_s: float = 0.0
    is_suspect: bool = False


_MEMORY: Final = StateFile("domain/user-groups", _Memory)


def checksum_of_logins(node: Node) -> int | None:
    configuration = configuration_cache.load(node)
    with suppress(OSError):
        return zlib.crc32(_logins_file(configuration).read_bytes()) if configuration else None
    return None


def run(node: Node) -> Outcome:
    """The job. The check of the domain reports a controller that is away."""
    configuration = configuration_cache.load(node)
    if configuration is None or not directory.is_member(configuration):
        return Outcome()
    memory = _MEMORY.read(node) or _Memory()
    conditions = []
    try:
        _refresh(node, configuration, memory)
    except CtdbpyError as error:
        # Meanwhile winbindd may give the NFS server only a user's primary group.
        memory.is_suspect = True
        if not isinstance(error, directory.NoController) and directory.ping():
            conditions.append(codes.CHECK_FAILED(error=f"cannot renew the groups of domain users: {error}"))
    _MEMORY.try_write(node, memory)
    if memory.refused:
        first = min(memory.refused.values())
        conditions.append(codes.DOMAIN_GROUPS_STALE(count=len(memory.refused), error=first))
    return Outcome(conditions)


def _refresh(node: Node, configuration: SambaConfiguration, memory: _Memory) -> None:
    logins = _read_sids(_logins_file(configuration), b"")
    memory.refused = {sid: reason for sid, reason in memory.refused.items() if sid in logins}
    now_s = time.monotonic()
    memory.asked_s = {sid: at_s for sid, at_s in memory.asked_s.items() if now_s - at_s < _ASK_AGAIN_S}
    due = logins - memory.asked_s.keys()

    served: set[str] = set()
    if node.is_enabled(_NFS):
        answers = Path(configuration.text("global", "state directory"), "winbindd_cache.tdb")
        served = {*memory.groups, *logins, *_read_sids(answers, b"UG/")}
    if now_s - memory.compared_s < GROUPS_INTERVAL_S / 2:
        served -= memory.groups.keys()
    elif served:
        memory.compared_s = now_s
    if not (due or served or memory.is_suspect):
        return

    directory.require_controller(configuration)
    _drop_records(due, configuration, memory)
    _compare_groups(served, directory.own_domain_sid(configuration), memory)
    if memory.is_suspect:
        directory.require_controller(configuration)  # Without one, the server could not look them up again.
        GROUPS_CHANGED_S.write(node, time.time())
        supervisor.request_check(node)
        memory.is_suspect = False


# -- winbindd's records of logins ----------------------------------------------------------------


def _drop_records(sids: set[str], configuration: SambaConfiguration, memory: _Memory) -> None:
    """Delete the records of those users whose groups the controller returns."""
    deadline_s = time.monotonic() + _RECORDS_TIMEOUT_S
    names = directory.names_of(sids, configuration)
    silent_domains: dict[str, str] = {}
    for sid in sorted(sids, key=lambda each: each in memory.refused):
        began_s = memory.asked_s[sid] = time.monotonic()
        try:
            if domain_of(sid) in silent_domains:
                raise ServiceError(silent_domains[domain_of(sid)])
            _drop_record(sid, directory.domain_in(names.get(sid, ""), configuration), configuration, memory)
            memory.refused.pop(sid, None)
        except ServiceError as error:
            directory.require_controller(configuration)
            memory.refused[sid] = f"{names.get(sid, sid)}: {error}"
            if time.monotonic() - began_s > _LOOKUP_MAX_S:
                silent_domains[domain_of(sid)] = str(error)
            if domain_of(sid) in silent_domains:
                del memory.asked_s[sid]  # The controller may be back already, so the next run asks again.
        if time.monotonic() > deadline_s:
            return


def _drop_record(sid: str, domain: str, configuration: SambaConfiguration, memory: _Memory) -> None:
    """Raises ServiceError if the record has to stay. domain: "" if the SID has no name."""
    if configuration.value("global", "winbind offline logon") == "yes":
        raise ServiceError("'winbind offline logon' needs the records of logins")
    if not domain:
        directory.require_controller(configuration)
        is_own = domain_of(sid) == directory.own_domain_sid(configuration)
        if not is_own or directory.names_of([sid], configuration):
            raise ServiceError("the user's domain does not answer")
        memory.is_suspect = True  # The user was deleted.
    else:
        groups = directory.read_user(sid, domain).groups
        if not groups:
            raise ServiceError("the controller does not let this computer read the user's groups")
        listed = commands.run(["wbinfo", f"--user-domgroups={sid}"], timeout_s=_TIMEOUT_S).output.split()
        differences = set(filter(DOMAIN_SID.fullmatch, groups.symmetric_difference(listed))) - {sid}
        if differences and domain_of(sid) not in map(domain_of, differences):
            raise ServiceError("only a login tells of the user's groups in other domains")
        memory.is_suspect |= bool(differences)
    with Tdb.open(str(_logins_file(configuration)), open_flags=os.O_RDWR) as logins:
        logins.delete(f"{sid}\0".encode())


def _logins_file(configuration: SambaConfiguration) -> Path:
    return Path(configuration.text("global", "cache directory"), "netsamlogon_cache.tdb")


def _read_sids(path: Path, prefix: bytes) -> set[str]:
    """The users in the keys of one of winbindd's files."""
    if not path.exists():
        return set()
    with Tdb.open(str(path), open_flags=os.O_RDWR) as file:
        keys = [key.removeprefix(prefix) for key, _value in file.traverse() if key.startswith(prefix)]
    return set(filter(DOMAIN_SID.fullmatch, (key.rstrip(b"\0").decode("ascii", "replace") for key in keys)))


# -- the NFS server's cache ----------------------------------------------------------------------


def _compare_groups(sids: set[str], own_domain: str, memory: _Memory) -> None:
    """Look the users up as the NFS server does. What that has for a new one is not known."""
    silent_domains = set()
    for sid, uid in directory.ids_of(sids).items():
        if domain_of(sid) in silent_domains:
            continue
        began_s = time.monotonic()
        gids = _look_up_gids(uid)
        if time.monotonic() - began_s > _LOOKUP_MAX_S:
            if domain_of(sid) == own_domain:
                raise directory.NoController
            silent_domains.add(domain_of(sid))
        elif gids or domain_of(sid) == own_domain:  # A trusted domain may only be away.
            checksum = zlib.crc32(repr(gids).encode())
            memory.is_suspect |= memory.groups.get(sid) != checksum
            memory.groups[sid] = checksum


def _look_up_gids(uid: int) -> list[int]:
    with suppress(KeyError):
        user = pwd.getpwuid(uid)
        return sorted(set(os.getgrouplist(user.pw_name, user.pw_gid)))
    return []
