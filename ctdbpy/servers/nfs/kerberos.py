# SPDX-License-Identifier: GPL-3.0-or-later
"""Gives this node's NFS server the Kerberos keys of the cluster's computer account.

A domain controller uses a new machine password at once, whichever node has changed it. So the keytab follows
secrets.tdb within a second, and not only at a health check. The servers read it again for each ticket.
"""

from __future__ import annotations

import re
import socket
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.runtime import checks, jobs, service_control
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.service_control import Daemon
from ctdbpy.runtime.state import Lifetime, StateFile
from ctdbpy.servers.domain import keytab_file
from ctdbpy.servers.nfs.export_table import Export, rules_of
from ctdbpy.servers.nfs.local_state import state_dir
from ctdbpy.servers.nfs.servers.base import NfsServer, read_optional, write_if_changed
from ctdbpy.servers.nfs.servers.kernel import KernelServer
from ctdbpy.servers.nfs.subject import WATCH_NFS_KEYTAB
from ctdbpy.waiting import readable

_SERVICE: Final = "nfs"
_NO_DOMAIN: Final = "the cluster is in no domain"
_POLL_S, _RETRY_S = 0.5, 10.0
#: Checks the tickets for the kernel's server.
_SVCGSSD: Final = Daemon(("rpc-svcgssd",), ("rpc.svcgssd",), "rpc.svcgssd")
_HEADER: Final = (
    "# Written by ctdbpy. A domain's user must not become the node's own user of the same name.\n"
)
#: For a realm that is not local, NFS-Ganesha passes the ticket's PAC to winbindd, as smbd does.
_BY_PAC: Final = f"{_HEADER}[General]\nLocal-Realms = NONE.INVALID\n"
#: winbindd knows a user by the whole principal.
_BY_NAME: Final = (
    f"{_HEADER}[Translation]\nGSS-Methods = regex\n[Regex]\nUser-Regex = (.+)\nGroup-Regex = (.+)\n"
)
_OWN_MAPPING: Final = re.compile(r"(?im)^\s*(Local-Realms|GSS-Methods|Method(?!\s*=\s*nsswitch\s*$))\s*=")


@dataclass(frozen=True, slots=True)
class _Wanted:
    """The keytab that gets the cluster's keys. is_needed: an export uses Kerberos."""

    keytab: str
    is_needed: bool


@dataclass(frozen=True, slots=True)
class _Result:
    """The last update. inputs: if complete, what was wanted, and the versions of secrets and keytab."""

    inputs: tuple[_Wanted, int, int] | None = None
    error: str = ""


_WANTED: Final = StateFile("60.nfs/kerberos.wanted", _Wanted)
_RESULT: Final = StateFile("60.nfs/kerberos.result", _Result)
#: The principals that this node has registered, and the join for which it has done so.
_REGISTERED: Final = StateFile("nfs-principal.json", tuple[list[str], str], Lifetime.LASTING)


def is_used_by(export: Export) -> bool:
    return any("krb5" in each.sec for each in rules_of(export))


def is_available(server: NfsServer) -> bool:
    """Whether the server has keys, or can get them."""
    from ctdbpy.servers.domain import machine_account

    with suppress(ServiceError):
        return bool(_entries(server.keytab)) or machine_account.is_member()
    return False


def configure(server: NfsServer, exports: list[Export]) -> None:
    """Decide whether the cluster provides Kerberos. A set-up by hand stays as it is for adopted exports."""
    entries, secured = _entries(keytab := server.keytab), list(filter(is_used_by, exports))
    has_own = any(each.is_own for each in entries)
    # Keys outlast their exports: a Linux client uses them for its NFSv4 lease with any export.
    if is_wanted := has_own or any("options" not in each or not entries for each in secured):
        _WANTED.write(server.node, _Wanted(str(keytab), is_needed=bool(secured)))
    else:
        _WANTED.delete(server.node)
    # NFS-Ganesha reads this only when it starts, so it gets it before the first export needs it.
    mapping = _BY_NAME * is_wanted if isinstance(server, KernelServer) else _BY_PAC
    file = server.etc / "idmapd.conf.d/ctdbpy.conf"
    is_by_hand = (entries and not has_own) or _OWN_MAPPING.search(read_optional(server.etc / "idmapd.conf"))
    if mapping and not is_by_hand:
        write_if_changed(file, mapping)
    else:
        file.unlink(missing_ok=True)


def update(node: Node, *, registers: bool = True) -> str:
    """Update the keytab if needed. Returns what has failed, or "".

    registers: also register the principal after each join, which needs a domain controller.
    """
    if not (wanted := _WANTED.read(node)):
        return ""
    from ctdbpy.servers.domain import keytabs

    keytab = Path(wanted.keytab)
    with checks.locked(state_dir(node) / "kerberos.lock"):
        seqnum = keytabs.secrets_seqnum(node)
        if _last_result(node).inputs == (wanted, seqnum, _changed_ns(keytab)):
            return ""
        try:
            written_ns = _update(node, keytab, is_needed=wanted.is_needed, registers=registers)
        except (CtdbpyError, OSError) as error:
            _RESULT.write(node, _Result(error=str(error)))
            return str(error)
        _RESULT.write(node, _Result(inputs=(wanted, seqnum, written_ns) if registers else None))
    return ""


def follow(node: Node) -> None:
    """Have the agent run `watch`, if the server uses the cluster's keys."""
    if _WANTED.exists(node):
        jobs.follow(node, WATCH_NFS_KEYTAB)


def watch(node: Node) -> None:
    """Call `update` until the daemon exits, or the keys are no longer wanted. `check` reports failures.

    It polls, because Samba tells no other node of a new password.
    """
    with socket.socket(socket.AF_UNIX) as daemon:
        daemon.connect(str(node.daemon_socket))
        while _WANTED.exists(node) and node.is_enabled("60.nfs"):
            pause_s = _RETRY_S if update(node) else _POLL_S
            # The daemon sends nothing to a client that has asked for nothing.
            if readable([daemon], pause_s):
                return


def check(server: NfsServer) -> None:
    """Report a failed update. Raises ServiceError if the server refuses tickets that others may accept."""
    node = server.node
    wanted = _WANTED.read(node)
    if wanted is None or not wanted.is_needed:
        return
    if error := _last_result(node).error:
        if error != _NO_DOMAIN and not _entries(server.keytab):
            raise ServiceError(codes.NFS_KERBEROS_FAILING(error=error))
        node.conditions.append(codes.NFS_KERBEROS_FAILING(error=error))
    start_helper(server)


def start_helper(server: NfsServer) -> None:
    """Start rpc.svcgssd if the cluster's keys need it. Raises ServiceError."""
    is_needed = isinstance(server, KernelServer) and any(each.is_own for each in _entries(server.keytab))
    if is_needed and not service_control.is_running(server.node, _SVCGSSD):
        service_control.start(server.node, _SVCGSSD)


def _update(node: Node, keytab: Path, *, is_needed: bool, registers: bool) -> int:
    """Returns the keytab's time of change."""
    from ctdbpy.servers.domain import machine_account

    if (account := machine_account.read()) is None:
        if any(each.is_own for each in _entries(keytab)):
            keytab_file.replace_own(keytab, [])
        if is_needed and not _entries(keytab):
            raise ServiceError(_NO_DOMAIN)
        return _changed_ns(keytab)
    principals = [f"{each}@{account.realm}" for each in account.principals(_SERVICE)]
    keytab_file.replace_own(
        keytab, [keytab_file.own_entry(each, *key) for each in principals for key in account.keys]
    )
    written_ns = _changed_ns(keytab)
    if registers and _REGISTERED.read(node) != (principals, account.joined):
        account.register(_SERVICE)
        _REGISTERED.write(node, (principals, account.joined))
    return written_ns


def _entries(keytab: Path) -> list[keytab_file.Entry]:
    """Those for NFS. `update` reports a file that cannot be read."""
    with suppress(ServiceError, OSError):
        return [each for each in keytab_file.read(keytab) if each.service == _SERVICE.encode()]
    return []


def _changed_ns(keytab: Path) -> int:
    return keytab.stat().st_ctime_ns if keytab.exists() else 0


def _last_result(node: Node) -> _Result:
    return _RESULT.read(node) or _Result()
