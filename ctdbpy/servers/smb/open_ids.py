# SPDX-License-Identifier: GPL-3.0-or-later
"""Local open ids: smbd keeps the ids of open files on its own node, which saves a call for each open.

Another node needs such an id only to reconnect a durable or persistent handle. Share modes, leases and locks
are in other databases.

Source: Samba's source3/lib/dbwrap/dbwrap_open.c and source3/smbd/smbXsrv_open.c.
"""

from __future__ import annotations

from collections.abc import Iterator

from ctdbpy.errors import ServiceError
from ctdbpy.servers.smb.smb_conf import CLUSTERED_OPEN_IDS, PERSISTENT, SEARCH_ASKS, SambaConfiguration
from ctdbpy.servers.storage import shared_directory


def require_possible(configuration: SambaConfiguration) -> None:
    """Raise ServiceError if local open ids would be wrong with this configuration."""
    if reason := _obstacle(configuration):
        raise ServiceError(f"cannot use local open ids: {reason}")


def settings(*, is_on: bool) -> dict[str, dict[str, str]]:
    """By section, the parameters that turn them on or off. smbd reads these when it starts."""
    return {"global": {CLUSTERED_OPEN_IDS: "no" if is_on else "yes"}}


def proposals(configuration: SambaConfiguration) -> Iterator[str]:
    """The settings that would make this Samba faster, and are safe."""
    shares = [
        name
        for name in configuration.sections
        if name not in ("print$", "printers") and configuration.directory_of(name)
    ]
    if configuration.value("global", "clustering") != "yes" or not shares:
        return
    if not configuration.has_local_open_ids and not _obstacle(configuration):
        yield "no share grants durable handles, so 'ctdbctl share local-open-ids' would speed up each open"
    # A Samba that knows persistent handles does not use this parameter any more.
    if PERSISTENT not in configuration.sections["global"] and any(
        configuration.value(name, SEARCH_ASKS) == "yes" for name in shares
    ):
        yield f"'{SEARCH_ASKS} = no' in [global] would speed up listings"


def _obstacle(configuration: SambaConfiguration) -> str:
    if shares := configuration.durable_shares():
        return f"the share {shares[0]!r} grants durable handles, which no other node could reconnect"
    directory = configuration.text("global", "lock directory")
    if not shared_directory.mount_of(directory).is_disk:
        return f"the 'lock directory' {directory!r} is not on this node's own disk"
    return ""
