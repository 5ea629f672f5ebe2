# SPDX-License-Identifier: GPL-3.0-or-later
"""Restores a cluster from a backup: all its hosts by ssh, or single databases while it runs."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from ctdbpy.backup import counters, nightly, noted_counters, remapping, restore_audit
from ctdbpy.backup.creation import SAMBA_SECRET_DATABASES, DatabasePart, NodePart, write_part
from ctdbpy.backup.extraction import UnpackedBackup, unpack_cluster
from ctdbpy.backup.installation import scratch_directory
from ctdbpy.client import backups, databases
from ctdbpy.client.authors import Author
from ctdbpy.client.nodes import Cluster
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.paths import Paths
from ctdbpy.errors import CheckError, ClientError, CtdbpyError
from ctdbpy.nas import store
from ctdbpy.nas.audit import trail
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import Target
from ctdbpy.nas.hosts import lun_files
from ctdbpy.runtime import script_database
from ctdbpy.servers.storage import share_database
from ctdbpy.store.tdb import Tdb
from ctdbpy.system.ssh import CHANGE_TIMEOUT_S, Host
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.records import RecordHeader, db_id_of

ACCESS_IS_BACK: Final = (
    "access that was taken away since the backup is back: repeat each change of a password, and each command "
    "that has disabled or removed a user, a grant, an NFS client, an initiator or a login of the API"
)


@contextmanager
def unpack(file: Path, paths: Paths, key: bytes) -> Iterator[tuple[UnpackedBackup, Path]]:
    """Unpack the backup beside the databases, where there is enough space and other users cannot read it."""
    with ExitStack() as stack:
        try:
            scratch = stack.enter_context(scratch_directory(paths.var))
            unpacked = unpack_cluster(file, scratch, key)
        except OSError as error:
            raise ClientError(f"cannot unpack '{file}' in '{paths.var}': {error.strerror}") from error
        yield unpacked, scratch


def remap(
    unpacked: UnpackedBackup, addresses: Sequence[str], replacements: Sequence[str], paths: Paths
) -> tuple[remapping.Remapping, list[NodePart]]:
    """Adapt the files and the desired state to new node addresses and to OLD=NEW. Raises ClientError."""
    mapping = remapping.plan_remapping(unpacked.parts, addresses, remapping.parse_replacements(replacements))
    parts = [remapping.remap_part(unpacked.parts, number, mapping, paths) for number in sorted(mapping.nodes)]
    if unused := sorted(remapping.parse_replacements(replacements).keys() - mapping.words.used):
        raise ClientError(f"cannot replace '{unused[0]}': it is nowhere in the configuration of the backup")
    for entry, file in unpacked.databases:
        if entry.name == share_database.DATABASE and replacements:
            _remap_desired_state(file, mapping.words.new)
    return mapping, parts


def _remap_desired_state(file: Path, new: Mapping[str, str]) -> None:
    values = _BackupValues(file)
    document = store.decode(values.fetch)
    if document.replace_addresses(new):
        for key, value in store.encode(document).items():
            values.store(key, value)
        values.save()


def bring_up_to_date(unpacked: UnpackedBackup) -> None:
    """Change what would be wrong in the databases by now. Each host gets the same. Raises CtdbpyError."""
    reached = noted_counters.read(read_desired_state(unpacked).needs().directories)
    for entry, file in unpacked.databases:
        _bring_up_to_date(entry.name, file, reached)


def _bring_up_to_date(database: str, file: Path, reached: counters.Counters) -> None:
    if database not in (*counters.DATABASES, script_database.DATABASE):
        return
    values = _BackupValues(file)
    # A damaged record must not prevent the restore of all else. The cluster reports it.
    with suppress(CheckError):
        if database == script_database.DATABASE:
            nightly.end_attempts(values)
        else:
            counters.advance(database, values, reached)
        values.save()


def read_desired_state(unpacked: UnpackedBackup) -> Document:
    """That of the backup. It is empty if there is none, or a damaged one."""
    for entry, file in unpacked.databases:
        if entry.name == share_database.DATABASE:
            with suppress(CheckError):
                return store.decode(_BackupValues(file).fetch)
    return Document()


def replaced_disks(unpacked: UnpackedBackup) -> list[str]:
    """A warning for each LUN whose file was created anew after the backup, as another disk."""
    warnings = []
    for target in read_desired_state(unpacked).values(Target):
        for lun in target.luns:
            with suppress(CtdbpyError, OSError):
                found = lun_files.inspect(lun.file)
                if found and found.identifier not in ("", target.identifier_of(lun)):
                    warnings.append(
                        f"{lun.file!r} was created as another disk than LUN {lun.number} of {target}: unless "
                        f"you have chosen that, set its 'identifier' to {found.identifier} with 'ctdbctl "
                        "apply' before initiators log in"
                    )
    return warnings


def record_restore(unpacked: UnpackedBackup, pnn: int, author: Author) -> None:
    """Add this restore to the audit trail that the hosts will get. Raises ClientError."""
    for entry, file in unpacked.databases:
        if entry.name == share_database.DATABASE:
            values = _BackupValues(file)
            trail.append(values, [restore_audit.RESTORE], pnn, author)
            values.save()


class _BackupValues:
    """The values in the unpacked backup of a database."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._backup = backups.read_backup(str(file))
        buffers = backups.read_buffers(self._backup)
        self._records = {each.key: each.data for buffer in buffers for each in buffer.records}

    def fetch(self, key: bytes) -> bytes:
        return self._records.get(key, b"")[RecordHeader.SIZE :]

    def store(self, key: bytes, value: bytes) -> None:
        if value != self.fetch(key):
            header = self._records.get(key, RecordHeader(1, 0).pack())[: RecordHeader.SIZE]
            self._records[key] = header + value

    def save(self) -> None:
        name = self._backup.name
        with Tdb.open(self._file.with_suffix(".edited")) as tdb:
            for key, data in self._records.items():
                tdb.store(key, data)
            backups.write_backup(str(self._file), name, self._backup.flags, db_id_of(name), tdb)


def select_nodes(parts: Sequence[NodePart], this_node: int | None) -> list[NodePart]:
    """The nodes to restore. This host's node is last, which allows a retry after a failure elsewhere.

    Raises ClientError.
    """
    if this_node is not None:
        found = [part for part in parts if part.node.number == this_node]
        if not found:
            known = ", ".join(str(part.node.number) for part in parts)
            raise ClientError(f"cannot restore node {this_node}: there is no such node; there are {known}")
        return found
    if not any(is_local_address(part.node.address) for part in parts):
        known = ", ".join(part.node.address for part in parts)
        raise ClientError(
            f"cannot restore the cluster: this host has none of the addresses {known}; "
            "run it on one of the new nodes, and give their addresses with --nodes if they are others"
        )
    return sorted(parts, key=lambda part: is_local_address(part.node.address))


def check_hosts(parts: Sequence[NodePart], targets: Mapping[int, str], overwrite: bool) -> None:
    """Ask every host whether it can be restored. Raises ClientError with the problems of all hosts."""

    def check(part: NodePart) -> object:
        args = [
            "backup",
            "node-install",
            "--look",
            part.node.persistent,
            *(["--overwrite"] if overwrite else []),
        ]
        try:
            return Host.at(targets[part.node.number]).query(args).get("problem")
        except ClientError as error:
            return error

    with ThreadPoolExecutor(len(parts)) as pool:
        replies = dict(zip(targets, pool.map(check, parts), strict=True))
    problems = [f"node {pnn}, {targets[pnn] or 'this host'}: {each}" for pnn, each in replies.items() if each]
    if problems:
        raise ClientError("cannot restore the cluster, nothing was changed: " + "\n".join(problems))


def install_node(
    part: NodePart, address: str, unpacked: UnpackedBackup, overwrite: bool, scratch: Path
) -> dict[str, Any]:
    """Install a node on its host. Returns the node's row of the answer."""
    row: dict[str, Any] = {
        "node": part.node.number,
        "address": part.node.address,
        "problem": "",
        "kept": "",
        "to_do": [],
    }
    args = ["backup", "node-install", *(["--overwrite"] if overwrite else [])]
    try:
        with ExitStack() as stack:
            stored = [
                DatabasePart(
                    each.name, DbFlag(each.flags), each.records, stack.enter_context(file.open("rb"))
                )
                for each, file in unpacked.databases
            ]
            archive = stack.enter_context(tempfile.TemporaryFile(dir=scratch))
            write_part(archive, part, stored)
            archive.seek(0)
            return row | Host.at(address).query(args, archive, timeout_s=CHANGE_TIMEOUT_S)
    except OSError as error:
        return row | {"problem": f"cannot write the node's archive into '{scratch.parent}': {error.strerror}"}
    except ClientError as error:
        return row | {"problem": str(error)}


def remaining_steps(
    unpacked: UnpackedBackup, mapping: remapping.Remapping, parts: Sequence[NodePart], *, has_key: bool
) -> Iterator[str]:
    """The steps that are left to the administrator."""
    yield ACCESS_IS_BACK
    yield from (f"the backup lacks {each}" for each in unpacked.manifest.missing)
    for number in mapping.added:
        yield f"node {number} is new, and has the files of the first node: check them"
    for part in unpacked.parts:
        if part.node.number in mapping.gone and (
            files := remapping.files_containing(part.node.address, parts)
        ):
            yield f"{part.node.address} is no longer a node, but still stands in {', '.join(files)}"
    names = {each.name for each, _path in unpacked.databases}
    if has_key and "passdb.tdb" in names:
        yield "Samba's local users need their Unix accounts on every node, except those of 'ctdbctl user'"
    elif not names & SAMBA_SECRET_DATABASES:
        yield (
            "Samba's secrets are not restored: join the domain again (ctdbctl domain join, or net ads join), "
            "or create local users again (smbpasswd -a)"
            + ("; --secrets restores them" if unpacked.manifest.sealed is not None else "")
        )
    if not has_key:
        yield (
            "if the cluster had them, make these again: its key (ctdbctl cluster key make, then push), "
            "password files of fence devices and iSCSI, grants of the API"
        )
    replicated = [each.name for each, _path in unpacked.databases if not each.flags & DbFlag.PERSISTENT]
    if replicated:
        yield f"when the cluster runs: ctdbctl backup restore-db FILE {' '.join(replicated)}"
    yield "start it: systemctl enable --now ctdbpyd ctdbpy-exporter, on every node; then ctdbctl status"
    if "secrets.tdb" in names:
        yield (
            "in a domain, run ctdbctl domain status: if the machine password has changed since the backup, "
            "the trust is broken until you join again"
        )


def restore_database(cluster: Cluster, unpacked: UnpackedBackup, name: str) -> list[str]:
    """Replace a database's records on all nodes by those of the backup. Returns warnings.

    Raises ClientError.
    """
    connection = cluster.connection
    entry, path = next(each for each in unpacked.databases if each[0].name == name)
    directories = read_desired_state(unpacked).needs().directories
    with_counters = counters.DATABASES & {name}
    reached = noted_counters.read(directories)
    with suppress(ClientError):  # A damaged database is a reason to restore it.
        reached = counters.highest(reached, noted_counters.in_use(connection, with_counters))
    _bring_up_to_date(name, path, reached)

    stored = backups.read_backup(str(path))
    backups.check_backup(stored)
    database = databases.attach(connection, name, DbFlag(entry.flags))
    with restore_audit.recorded(connection, name):
        databases.replace_records(
            cluster, database, backups.read_buffers(stored), count=stored.records, renumber=True
        )
    if not with_counters:
        return []
    return noted_counters.note(directories, noted_counters.in_use(connection, with_counters))
