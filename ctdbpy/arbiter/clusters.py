# SPDX-License-Identifier: GPL-3.0-or-later
"""The arbiter's files: for each cluster a key, and a record. Both are named after the key's id."""

from __future__ import annotations

import logging
import re
import secrets
import threading
import time
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from ctdbpy.config.key_file import MODE, read_keys
from ctdbpy.core.arbitration.voter import VoterRecord
from ctdbpy.errors import ConfigError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.wire.cluster_keys import ID_LETTERS, ClusterKey, keys_text

log = logging.getLogger("ctdbpy.arbiter")

_ID: Final = re.compile(f"[0-9a-f]{{{ID_LETTERS}}}")
_WRITTEN: Final = re.compile(r"^written (\d+)$", re.MULTILINE)
#: Syncing and renaming a record may take this long. A file that was changed later is a copy.
WRITE_S_MAX: Final = 10.0


@dataclass(frozen=True, slots=True)
class ClusterFiles:
    """The two directories. The methods raise OSError and ConfigError."""

    keys: Path
    state: Path
    #: By key id: the record that this process has last read or written, and the content of its file.
    _known: dict[str, tuple[VoterRecord, bytes]] = field(default_factory=dict, init=False, compare=False)
    #: By key id: held while its record is written.
    _locks: dict[str, threading.Lock] = field(default_factory=dict, init=False, compare=False)

    def ids(self) -> list[str]:
        """The clusters that have a key here."""
        return sorted(path.stem for path in self.keys.glob("*.key") if _ID.fullmatch(path.stem))

    def read_key(self, key_id: str) -> ClusterKey | None:
        """The key with this id, None if there is none. The id may come from any sender."""
        keys = read_keys(self.keys / f"{key_id}.key") if _ID.fullmatch(key_id) else ()
        return next((key for key in keys if key.id == key_id), None)

    def add(self, key: ClusterKey) -> None:
        """Serve the cluster that has this key."""
        if self.read_key(key.id) not in (None, key):
            raise ConfigError(
                f"cannot add key {key.id}: another cluster has a key with this id; make a new one"
            )
        self.keys.mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file(self.keys / f"{key.id}.key", keys_text((key,)).encode(), MODE)

    def remove(self, key_id: str) -> None:
        """Stop serving a cluster, and forget it."""
        if key_id not in self.ids():
            raise ConfigError(
                f"cannot remove {key_id!r}: there is no such cluster; see 'ctdbpy-arbiter list'"
            )
        (self.keys / f"{key_id}.key").unlink()
        (self.state / key_id).unlink(missing_ok=True)

    def read_record(self, key_id: str) -> VoterRecord | None:
        """What is stored about a cluster, None if nothing is.

        A record from a backup loses its roster, because a node may have served alone since. Its ctime gives
        it away: no program can restore that.
        """
        path = self.state / key_id
        try:
            status, data = path.stat(), path.read_bytes()
            text = data.decode("utf-8-sig").replace("\r\n", "\n")
            record = VoterRecord.parse(text)
        except FileNotFoundError:
            return None
        except ValueError as reason:
            raise ConfigError(f"cannot read '{path}': {reason}") from None
        # Earlier releases write no time.
        written_s = int(found[1]) if (found := _WRITTEN.search(text)) else status.st_mtime
        if status.st_ctime - written_s > WRITE_S_MAX:
            record = replace(record, term=secrets.randbits(64), members=frozenset())
        self._known[key_id] = record, data
        return record

    def write_record(self, key_id: str, record: VoterRecord) -> None:
        """Store a record. It is on disk when this returns."""
        with self._locks.setdefault(key_id, threading.Lock()):
            self._write(key_id, record)

    def try_write(self) -> None:
        """Do what `write_record` does: with a record whose file is lost, or else with a file that is none.

        A running arbiter does not read its records again. After its next start, it would not be enrolled.
        """
        for key_id in self.ids():
            with self._locks.setdefault(key_id, threading.Lock()):
                if self._is_lost(key_id):
                    self._write(key_id, self._known[key_id][0])
                    log.warning("cluster %s: its record was lost or changed, and is written again", key_id)
                    return
        self.state.mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file(self.state / ".rehearsal", b"This file shows that the disk works.\n", 0o600)

    def _is_lost(self, key_id: str) -> bool:
        try:
            return key_id in self._known and (self.state / key_id).read_bytes() != self._known[key_id][1]
        except OSError:
            return True

    def _write(self, key_id: str, record: VoterRecord) -> None:
        data = f"{record.text}written {int(time.time())}\n".encode()
        self.state.mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file(self.state / key_id, data, 0o600)
        self._known[key_id] = record, data
