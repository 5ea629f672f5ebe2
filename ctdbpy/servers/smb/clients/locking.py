# SPDX-License-Identifier: GPL-3.0-or-later
"""What Samba's tools do not offer: the file of a record in locking.tdb, and closing one handle.

The layout of these records changes with nearly every release of Samba. So fields are found by values that are
known already, not by offsets. Source: Samba's source3/librpc/idl/open_files.idl.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from typing import Final

from ctdbpy.servers.smb.clients.smbstatus import SmbOpen, join_path
from ctdbpy.wire.samba_messages import MSG_SMB_CLOSE_FILE, message_header

DATABASE: Final = "locking.tdb"
#: The message changed its format between these versions. Those in between get both formats.
_NO_NDR_UNTIL: Final = (4, 17)
_NDR_ONLY_SINCE: Final = (4, 22)
#: A string in NDR: its size, the offset 0, and its size again.
_STRING: Final = re.compile(rb"(?!\0\0)(..\0\0)\0{4}\1([^\0]+)\0", re.DOTALL)


def path_in(record: bytes) -> str | None:
    """The path of a record's file. None if the file is not open."""
    strings = [
        text.decode(errors="replace")
        for size, text in _STRING.findall(record)
        if int.from_bytes(size, "little") == len(text) + 1
    ]
    if len(strings) < 2 or not strings[0].startswith("/"):
        return None
    share_path, name, *rest = strings
    return join_path(share_path, name + "".join(each for each in rest[:1] if each.startswith(":")))


def close_messages(
    file_id: bytes, record: bytes, handle: SmbOpen, version: tuple[int, ...]
) -> Iterator[tuple[int, int, bytes]]:
    """The messages that make smbd close a handle, as (pnn, srvid, data). `file_id` is the record's key.

    Samba sends the same for `net rpc file close`. But that command needs a password, and its 32-bit id may
    match other files too. smbd ignores a message unless both the file and the handle match.
    """
    pnn, pid = map(int, handle.process.split(":"))
    header = message_header(pnn, pid, MSG_SMB_CLOSE_FILE)
    process = struct.pack("<QII", pid, 0, pnn)
    known = (process, struct.pack("<I", handle.access_mask), struct.pack("<Q", handle.opened_s))
    entry = rb"%b.{48,80}%b.{4,12}%b.{4}(.{8})" % tuple(map(re.escape, known))
    for share_file_id in re.findall(entry, record, re.DOTALL):
        if version < _NDR_ONLY_SINCE:
            yield pnn, pid, header + struct.pack("<34x24s4s14x", file_id, share_file_id)
        if version > _NO_NDR_UNTIL:
            yield pnn, pid, header + file_id + share_file_id + b"\0"
