# SPDX-License-Identifier: GPL-3.0-or-later
"""Defaults for a clustered Samba, in a file that the first lines of smb.conf include.

All other lines come later, so an administrator's own settings win.

For SMB multichannel, smbd offers a client each address in `interfaces`, by default all of the node's. If a
node loses power, only connections to public addresses are reset; the client would wait for a timeout on the
others. So a client is offered only the address that it uses. The list must never be empty: Linux then fails
the request for which it has reconnected.

    Samba 4.20 and newer   leaves out public addresses other than the client's. So `interfaces` lists the
                           public addresses. For a client of a fixed address, a further file lists that one.
    older ones             leave out all public addresses. So multichannel is off.

Without `bind interfaces only`, smbd still listens everywhere.

Source: Samba's source3/smbd/smb2_ioctl_network_fs.c and source3/lib/interface.c.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from ctdbpy.host.files.atomic import replace_file
from ctdbpy.runtime import addresses
from ctdbpy.runtime.node import Node
from ctdbpy.servers.smb import installation
from ctdbpy.servers.smb.conf_files import CHANNELS_DIRECTORY, DEFAULTS_FILE
from ctdbpy.servers.smb.smb_conf import SambaConfiguration, split_list

#: A Mac would otherwise change a file's mode, which makes smbd drop its Windows ACL. It is a global setting.
_MACOS: Final = "fruit:nfs_aces = no"
_MULTICHANNEL: Final = "server multi channel support"
_NO_MULTICHANNEL: Final = f"{_MULTICHANNEL} = no"
#: `%i` is the address to which the client has connected.
_BY_ADDRESS: Final = f"include = {CHANNELS_DIRECTORY}/%i"
#: The first release that offers a client the public address that it uses.
_OFFERS_PUBLIC_ADDRESS: Final = (4, 20)


def write(node: Node, configuration: SambaConfiguration) -> bool:
    """Bring the files up to date. Raises ServiceError.

    Returns whether smbd has to reload. The process for a new connection reads the files again by itself, but
    only after it has taken from its parent whether multichannel is on.
    """
    if node.daemon_socket.parent.resolve() != DEFAULTS_FILE.parent:
        return False  # This daemon has a directory of its own.
    lines = [_MACOS, *_channel_settings(node, configuration)]
    needs_reload = False
    with suppress(OSError):
        was_off = _NO_MULTICHANNEL.encode() in _read(DEFAULTS_FILE)
        _store(DEFAULTS_FILE, lines)
        needs_reload = was_off != (_NO_MULTICHANNEL in lines)
        _store_channels(_fixed_addresses(node) if _BY_ADDRESS in lines else [])
    return needs_reload


def warnings(node: Node, configuration: SambaConfiguration) -> Iterator[str]:
    """Whether smbd offers no channel at all, or channels that a failover does not reset."""
    if not addresses.public(node) or configuration.value("global", _MULTICHANNEL) != "yes":
        return
    if not _has_only_public(node, _named_interfaces(configuration)):
        advice = f"set '{_NO_MULTICHANNEL}'"
        if _offers_public_address(node):
            advice += ", or name only the public addresses in 'interfaces'"
        yield (
            "SMB multichannel offers this node's own addresses, and after a power loss clients wait for a "
            f"timeout on those channels: {advice}"
        )
    elif not _offers_public_address(node):
        yield (
            "SMB multichannel offers no address, because this Samba leaves out the public ones, and Linux "
            f"clients get an error when they reconnect: set '{_NO_MULTICHANNEL}'"
        )


def _channel_settings(node: Node, configuration: SambaConfiguration) -> list[str]:
    public = addresses.public(node)
    if not public:
        return []
    # In these two cases `interfaces` says more than what to offer.
    is_bound = configuration.value("global", "bind interfaces only") == "yes"
    has_meaning = is_bound or node.is_enabled("48.netbios")
    if _offers_public_address(node):
        return [] if has_meaning else [_format_interfaces(public), _BY_ADDRESS]

    # No `interfaces` here: if the administrator turns multichannel on, smbd needs addresses to offer.
    named = _named_interfaces(configuration)
    is_off = _has_only_public(node, named) if named else not has_meaning
    return [_NO_MULTICHANNEL] if is_off else []


def _offers_public_address(node: Node) -> bool:
    return installation.recall_version(node) >= _OFFERS_PUBLIC_ADDRESS


def _named_interfaces(configuration: SambaConfiguration) -> set[str]:
    """The names and addresses in `interfaces`, without their prefixes and options."""
    words = split_list(configuration.text("global", "interfaces"))
    return {each.partition(";")[0].partition("/")[0] for each in words}


def _has_only_public(node: Node, named: set[str]) -> bool:
    """No client can use the loopback, so that does not count."""
    return bool(named) and named <= {*addresses.public_of_cluster(node), "lo", "127.0.0.1", "::1"}


def _format_interfaces(offered: Sequence[str]) -> str:
    # Samba complains if it finds none of them on the node. It does not look for one with a prefix.
    return f"interfaces = {' '.join(offered)} {offered[0]}/{64 if ':' in offered[0] else 24}"


def _fixed_addresses(node: Node) -> list[str]:
    """Without the loopback, where each health check connects: a file makes smbd load all shares again."""
    own = map(ip_address, addresses.local().difference(addresses.public(node)))
    return [str(each) for each in own if not (each.is_loopback or each.is_link_local)]


def _store_channels(fixed: Sequence[str]) -> None:
    """Give just these addresses a file."""
    if fixed and not CHANNELS_DIRECTORY.exists():
        CHANNELS_DIRECTORY.mkdir(exist_ok=True)
        CHANNELS_DIRECTORY.chmod(0o755)
    for address in fixed:
        _store(CHANNELS_DIRECTORY / address, [_format_interfaces([address])])
    for file in CHANNELS_DIRECTORY.glob("*"):
        if file.name not in fixed:
            file.unlink(missing_ok=True)


def _store(file: Path, lines: Sequence[str]) -> None:
    text = "".join(f"\t{line}\n" for line in lines).encode()
    if _read(file) != text:
        replace_file(file, text, 0o644)


def _read(file: Path) -> bytes:
    try:
        return file.read_bytes()
    except FileNotFoundError:
        return b""
