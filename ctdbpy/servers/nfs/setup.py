# SPDX-License-Identifier: GPL-3.0-or-later
"""Configures an NFS server that is as its package has installed it, so that locks survive a failover.

docs/reference/nfs.md explains each setting.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import CheckError, ServiceError
from ctdbpy.host.files.atomic import replace_file, rewrite_file
from ctdbpy.runtime import commands, service_control
from ctdbpy.runtime.node import Node
from ctdbpy.servers.nfs.servers.base import NfsServer, read_optional, write_if_changed
from ctdbpy.servers.nfs.servers.ganesha import Ganesha, package_of
from ctdbpy.servers.nfs.servers.ganesha_configuration import fsal_libraries_of
from ctdbpy.servers.nfs.servers.ganesha_risks import WITHOUT_NFSACL
from ctdbpy.servers.nfs.servers.kernel import KernelServer
from ctdbpy.servers.nfs.servers.selection import configured_server

#: These units would tell clients to reclaim their locks, in the name of the node's own address.
NOTIFYING_UNITS: Final = ("rpc-statd-notify", "nfs-ganesha-lock")
_MARKER: Final = "# Added by ctdbctl."
_SETTINGS: Final = """
{marker} All nodes need the same ports and the same Server_Scope.
NFS_CORE_PARAM {{
    Protocols = 3, 4; mount_path_pseudo = true;
    Enable_NLM = true; NLM_Port = {lock_port}; MNT_Port = 597;{newer}
}}
NFSv4 {{
    Server_Scope = "ctdbpy"; RecoveryBackend = fs; Grace_Period = 5;
    Only_Numeric_Owners = true;{expiry}
}}
"""
#: Release 4 refuses the last two.
_SINCE_6: Final = (
    "\n    Enable_UDP = false; Allow_Set_Io_Flusher_Fail = true; Enable_RPC_Cred_Fallback = true;"
)
#: Since release 6, a dead client keeps its locks for a day unless a client of the same node wants them.
_EXPIRY: Final = " Max_Alive_Time_For_Expired_Client = 120;"
_EPOCH: Final = b'EPOCH_EXEC="/usr/bin/shuf -i 1-2147483647 -n 1"\n'
_TIMEOUT_S: Final = 30
_KERNEL_FILE: Final = "nfs.conf.d/ctdbpy.conf"
_KERNEL_SETTINGS: Final = """{marker} All nodes need the same ports.
[statd]
port = {server.status_port}
ha-callout = {server.node.base}/statd-callout
[mountd]
port = {server.mount_port}
[lockd]
port = {server.lock_port}
udp-port = {server.lock_port}
"""
_WITHOUT_V4: Final = "[nfsd]\n# NFSv4 clients would lose their locks in a failover.\nvers4 = n\n"
_KERNEL_CHOICE: Final = re.compile(r"(?mi)^\s*(port|udp-port|ha-callout|vers[\d.]+|include)\s*=")


def is_new(server: NfsServer) -> bool:
    """Whether this is a server that nobody has configured or put into service."""
    if isinstance(server, KernelServer):
        files = [server.etc / "nfs.conf", *server.etc.glob("nfs.conf.d/*.conf")]
        is_configured = any(_KERNEL_CHOICE.search(read_optional(each)) for each in files)
        return not (is_configured or server.node.is_enabled("60.nfs") or server.all_exports())
    return (
        isinstance(server, Ganesha)
        and not server.node.is_enabled("60.nfs")
        and server.config_file.exists()
        and server.configuration_by_hand().is_empty
    )


def is_ours_to_start(server: NfsServer) -> bool:
    """Whether this is a server out of service that `configure_if_new` will configure, or has."""
    return is_new(server) or (_has_our_settings(server) and not server.node.is_enabled("60.nfs"))


def keeps_unknown_users(server: Ganesha, *, is_new: bool) -> bool:
    """Whether it takes a user's groups from the client if it cannot look them up."""
    return server.major_version >= 6 if is_new else server.configuration().is_on("Enable_RPC_Cred_Fallback")


def configure_if_new(node: Node, *, has_old_clients: bool) -> None:
    """Configure such a server, and rpc.statd. Raises ServiceError and OSError.

    has_old_clients: an export comes from an earlier release, so its clients may use any version of NFS.
    """
    server = configured_server(node)
    if not is_new(server):
        return
    _mask(_unmasked_units(server))
    if isinstance(server, KernelServer):
        text = _KERNEL_SETTINGS.format(marker=_MARKER, server=server)
        write_if_changed(server.etc / _KERNEL_FILE, text if has_old_clients else text + _WITHOUT_V4)
    elif isinstance(server, Ganesha):
        _configure_ganesha(server)


def keep_units_masked(server: NfsServer) -> None:
    """Mask the units that go with our settings. Raises CheckError.

    A host that was added or restored has those settings as files, but its units are as they were installed.
    """
    try:
        units = _unmasked_units(server)
        if units and _has_our_settings(server):
            _mask(units)
            server.node.warnings.append(f"masked {' and '.join(units)}: only the cluster may notify clients")
    except ServiceError as error:
        raise CheckError(str(error)) from None


def find_risks(server: NfsServer) -> Iterator[Condition]:
    """What the host lacks for this server, and cannot set up by itself. Raises ServiceError."""
    units = list(filter(_can_start, _unmasked_units(server)))
    if units and not _has_our_settings(server):
        yield codes.NFS_UNITS_NOTIFY(units=" ".join(units))
    if isinstance(server, Ganesha):
        needed = fsal_libraries_of(server.configuration().text)
        installed = server.fsal_libraries
        # A server that was built from source may have its libraries anywhere.
        for fsal in sorted(needed - installed.keys()) if installed else ():
            yield codes.NFS_FSAL_MISSING(fsal=fsal, package=package_of(fsal))


def _has_our_settings(server: NfsServer) -> bool:
    if isinstance(server, Ganesha):
        return server.config_file.exists() and _MARKER.encode() in server.config_file.read_bytes()
    return isinstance(server, KernelServer) and (server.etc / _KERNEL_FILE).exists()


def _unmasked_units(server: NfsServer) -> list[str]:
    if not service_control.is_systemd(server.node):
        return []
    units = NOTIFYING_UNITS if isinstance(server, Ganesha) else NOTIFYING_UNITS[:1]
    return [unit for unit in units if not service_control.is_masked(unit)]


def _can_start(unit: str) -> bool:
    result = commands.run(["systemctl", "is-enabled", unit], timeout_s=_TIMEOUT_S, check=False)
    return result.output.strip() in ("static", "enabled", "disabled", "indirect")


def _mask(units: list[str]) -> None:
    if units:
        _run("systemctl", "mask", *units)


def _configure_ganesha(server: Ganesha) -> None:
    if service_control.is_systemd(server.node):
        _run("nfsconf", "--set", "statd", "port", str(server.status_port))
        _run("nfsconf", "--set", "statd", "ha-callout", str(server.node.base / "statd-callout"))
        options = Path(
            "/etc/sysconfig/ganesha" if Path("/etc/sysconfig").is_dir() else "/etc/ganesha/nfs-ganesha"
        )
        if b"\nEPOCH_EXEC=" not in b"\n" + (old := options.read_bytes() if options.exists() else b""):
            replace_file(options, old + b"\n" + _EPOCH, 0o644)
    # This comes last, so that an attempt that has failed is repeated.
    newer = _SINCE_6 if server.major_version >= 6 else ""
    if server.major_version >= 15:
        newer += f"\n    {WITHOUT_NFSACL};"
    text = _SETTINGS.format(
        marker=_MARKER, lock_port=server.lock_port, newer=newer, expiry=_EXPIRY if newer else ""
    )
    rewrite_file(server.config_file.resolve(), server.config_file.read_bytes() + text.encode())


def _run(*argv: str) -> None:
    commands.run(argv, timeout_s=_TIMEOUT_S)
