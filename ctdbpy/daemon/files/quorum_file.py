# SPDX-License-Identifier: GPL-3.0-or-later
"""Stores the quorum configuration, so that it still binds this node after a restart."""

from __future__ import annotations

import logging
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.core.quorum import QuorumConfig, Removal, parse_quorum_config, parse_removal
from ctdbpy.daemon.files.start_files import DaemonFile

log = logging.getLogger("ctdbpy.daemon")

_MODE: Final = 0o644
_HEADER: Final = (
    "# Written by ctdbpyd: the quorum configuration. See docs/how-to/nodes.md before you remove it.\n"
)


class QuorumFile:
    """This node's quorum file. It names the node's address: a file copied from another node is ignored."""

    def __init__(self, state: Path, pnn: int, address: str) -> None:
        self.path = state / f"quorum.{pnn}"
        self.file = DaemonFile(self.path, _MODE)
        self._address = address
        #: After `read`: the file says that the cluster has deleted this node.
        self.removal: Removal | None = None

    def read(self) -> QuorumConfig | None:
        """Return the configuration, or None if there is no valid one. Logs why a file is ignored."""
        try:
            data = self.path.read_bytes()
            address, config, removal = _parse(data)
        except FileNotFoundError:
            return None
        except (OSError, UnicodeDecodeError) as error:
            log.warning("cannot use '%s', the next recovery rewrites it: %s", self.path, error)
            return None
        if config is None:
            log.warning("'%s' is damaged; the next recovery rewrites it", self.path)
        elif address != self._address:
            log.warning("ignoring '%s': it belongs to the node at %s, not to this one", self.path, address)
            return None
        else:
            self.file.expect(data)
            self.removal = removal
        return config

    def write(self, text: str) -> str:
        """Replace the file. Returns why that failed, or "". Waits for the disk: call it in a thread."""
        try:
            self.file.write(f"{_HEADER}{self._address}\n{text}\n".encode())
        except OSError as error:
            return f"'{self.path}': {error.strerror}"
        return ""


def stored_members(state: Path) -> set[int]:
    """The nodes that the readable quorum files in this directory name."""
    members: set[int] = set()
    for path in state.glob("quorum.*"):
        with suppress(OSError, UnicodeDecodeError):
            if path.suffix[1:].isdecimal() and (config := _parse(path.read_bytes())[1]):
                members.update(*(rule.members for rule in config.rules), [int(path.suffix[1:])])
    return members


def stored_address(state: Path, pnn: int) -> str:
    """The address with which node `pnn` has written its quorum file here, "" if that is not known."""
    try:
        return _parse(QuorumFile(state, pnn, "").path.read_bytes())[0]
    except (OSError, UnicodeDecodeError):
        return ""


def _parse(data: bytes) -> tuple[str, QuorumConfig | None, Removal | None]:
    lines = [line for line in data.decode().splitlines() if not line.startswith("#")]
    address, text, removal = (*lines, "", "", "")[:3]
    return address, parse_quorum_config(text), parse_removal(removal)
