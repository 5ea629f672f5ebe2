# SPDX-License-Identifier: GPL-3.0-or-later
"""Defaults for a clustered Samba, in a file that the first lines of smb.conf include.

All other lines come later, so an administrator's own settings win.

For SMB multichannel, smbd offers a client each address in `interfaces`, by default all of the node's. It
leaves out public addresses other than the client's own. If a node loses power, only connections to public
addresses are reset; the client would wait for a timeout on the others. So `interfaces` lists only the public
addresses. Without `bind interfaces only`, smbd still listens everywhere.

Source: Samba's source3/smbd/smb2_ioctl_network_fs.c and source3/lib/interface.c.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from ctdbpy.host.files.atomic import replace_file
from ctdbpy.services.runtime import addresses, configured
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb.conf_files import DEFAULTS_FILE
from ctdbpy.services.smb.smb_conf import SambaConfiguration, split_list

#: A Mac would otherwise change a file's mode, which makes smbd drop its Windows ACL. It is a global setting.
_MACOS: Final = "fruit:nfs_aces = no"


def write(event: ScriptEvent, configuration: SambaConfiguration) -> None:
    """Bring the file up to date. smbd reads it for each new connection. Raises ServiceError."""
    if configured.daemon_socket(event).parent.resolve() != DEFAULTS_FILE.parent:
        return  # This daemon has a directory of its own.
    lines = [_MACOS]
    # In these two cases `interfaces` says more than what to offer.
    has_meaning = configuration.value("global", "bind interfaces only") == "yes" or event.is_enabled(
        "48.netbios"
    )
    if (public := addresses.public(event)) and not has_meaning:
        # Samba complains if it finds none of them on the node. It does not look for one with a prefix.
        lines.append(f"interfaces = {' '.join(public)} {public[0]}/{64 if ':' in public[0] else 24}")
    text = "".join(f"\t{line}\n" for line in lines).encode()
    with suppress(OSError):
        if not DEFAULTS_FILE.exists() or DEFAULTS_FILE.read_bytes() != text:
            replace_file(DEFAULTS_FILE, text, 0o644)


def warnings(event: ScriptEvent, configuration: SambaConfiguration) -> Iterator[str]:
    """Whether smbd offers channels that a failover does not reset."""
    public = addresses.public(event)
    offered = {
        each.partition(";")[0].partition("/")[0]
        for each in split_list(configuration.text("global", "interfaces"))
    }
    is_safe = offered and offered <= {*public, "lo", "127.0.0.1", "::1"}
    if public and not is_safe and configuration.value("global", "server multi channel support") == "yes":
        yield (
            "SMB multichannel offers this node's own addresses, and after a power loss clients wait for a "
            "timeout on those channels: set 'server multi channel support = no', "
            "or name only the public addresses in 'interfaces'"
        )
