# SPDX-License-Identifier: GPL-3.0-or-later
"""What a node's own files say while its daemon does not run: whether it is alone, and its databases."""

from __future__ import annotations

import os
import shutil
import tempfile
from dataclasses import dataclass
from pathlib import Path

from ctdbpy.config.configuration import load
from ctdbpy.config.parsing.files import read_text
from ctdbpy.config.paths import Paths
from ctdbpy.config.yaml.reader import read_cluster_leniently
from ctdbpy.daemon.files.quorum_file import stored_members
from ctdbpy.errors import ClientError, ConfigError, StoreError
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.records import SEQNUM_KEY, RecordHeader


class NotSingle(ClientError):
    """This host's files name another node."""


@dataclass(frozen=True, slots=True)
class StoredNode:
    """The only node of a cluster. directory: that of its persistent databases."""

    pnn: int
    directory: Path

    def database_file(self, name: str) -> Path:
        return self.directory / f"{name}.{self.pnn}"

    def read_database(self, name: str) -> dict[bytes, bytes]:
        """The records of a persistent database; none if it does not exist. Raises StoreError.

        This reads a copy. So it waits for no lock, and libtdb can roll an interrupted transaction back.
        """
        file = self.database_file(name)
        if not file.exists():
            return {}
        try:
            with tempfile.TemporaryDirectory() as scratch:
                copy = shutil.copyfile(file, Path(scratch, file.name))
                with Tdb.open(copy, open_flags=os.O_RDWR) as tdb:
                    tdb.check()
                    records = {key: value[RecordHeader.SIZE :] for key, value in tdb.traverse()}
        except OSError as error:
            raise StoreError(f"cannot copy '{file}' to '{tempfile.gettempdir()}': {error.strerror}") from None
        except StoreError:
            raise StoreError(
                f"cannot read '{file}': it is damaged; restore it, or move it away to go on without it"
            ) from None
        return {key: value for key, value in records.items() if value and key != SEQNUM_KEY}


def require_single(paths: Paths) -> StoredNode:
    """Raise NotSingle if the configuration or the stored quorum names another node.

    With a configuration that does not load, the quorum decides. Raises ConfigError if there is none.
    """
    try:
        configuration = load(paths)
    except ConfigError:
        nodes = _readable_nodes(paths)
        if len(nodes) < 2 and not stored_members(paths.state):
            raise
    else:
        paths = configuration.paths
        nodes = {each.pnn for each in configuration.nodes if not each.deleted}
    nodes |= stored_members(paths.state)
    if len(nodes) > 1:
        raise NotSingle(
            f"cannot do that in a cluster of several nodes: this host's files name {len(nodes)}; "
            "see 'ctdbctl share --help' and 'ctdbctl node remove --help'"
        )
    return StoredNode(min(nodes), paths.persistent)


def _readable_nodes(paths: Paths) -> set[int]:
    try:
        file, _problems = read_cluster_leniently(read_text(paths.cluster) or "", str(paths.cluster))
    except ConfigError:
        return set()
    return {each.number for each in file.nodes if not each.deleted}
