# SPDX-License-Identifier: GPL-3.0-or-later
"""Carries the databases of a stand-alone Samba into the cluster, and back. Functions raise CtdbpyError.

A clustered Samba has the same records under the same names, and ignores the host's own files. With empty
databases it would have new SIDs, no passwords, and shares that admit everybody.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.databases import attach, find_database
from ctdbpy.client.presence import local_path
from ctdbpy.client.transactions import Transaction
from ctdbpy.errors import ServiceError
from ctdbpy.host.files.atomic import rename_durably
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import Lifetime, StateFile
from ctdbpy.servers.smb.smb_conf import SambaConfiguration
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.records import SEQNUM_KEY

#: By the parameter that names their directory.
_DATABASES: Final = {
    "private dir": ("secrets.tdb", "passdb.tdb", "idmap2.tdb"),
    "state directory": (
        *("share_info.tdb", "group_mapping.tdb", "account_policy.tdb"),
        *("registry.tdb", "winbindd_idmap.tdb", "autorid.tdb"),
    ),
}
#: A Samba that was only installed has no keys that begin so.
_STATE: Final = {
    "passwords": ("passdb.tdb", b"USER_"),
    "share permissions": ("share_info.tdb", b"SECDESC/"),
    "domain membership": ("secrets.tdb", b"SECRETS/MACHINE_PASSWORD/"),
    "LDAP password": ("secrets.tdb", b"SECRETS/LDAP_BIND_PW/"),
}
_IMPORTED: Final = StateFile("samba-imported", bool, Lifetime.LASTING)
REGISTRY: Final = "registry.tdb"
PASSWORDS: Final = "passdb.tdb"

#: Returns the records of the cluster's database with this name; none if there is no such database.
DatabaseReader = Callable[[str], dict[bytes, bytes]]


def own_state(configuration: SambaConfiguration) -> list[str]:
    """What this host's own databases have, in words."""
    files = _files(configuration)
    return [
        what
        for what, (name, start) in _STATE.items()
        if any(key.startswith(start) for key in _read(files[name]))
    ]


def expected_databases(configuration: SambaConfiguration) -> list[str]:
    """Those that a cluster has as soon as smbd has started once."""
    names = [REGISTRY, "secrets.tdb", "share_info.tdb"]
    if configuration.value("global", "passdb backend").startswith("tdbsam"):
        names.append("passdb.tdb")
    return names


def import_databases(node: Node, connection: Connection, configuration: SambaConfiguration) -> None:
    """Replace the cluster's records by the host's. Samba's daemons have to be stopped."""
    if not was_imported(node):
        for what, (name, start) in _STATE.items():
            if any(key.startswith(start) for key in fetch_database(connection, name)):
                raise ServiceError(
                    f"cannot take over this host's Samba: the cluster has its own {what}; to use "
                    "only the cluster's, set 'clustering = yes' in smb.conf"
                )
        mark_imported(node)
    for name, file in _files(configuration).items():
        is_unused = name == REGISTRY and configuration.value("global", "registry shares") != "yes"
        if not is_unused and (records := _read(file)):
            with Transaction(connection, attach(connection, name, DbFlag.PERSISTENT)) as transaction:
                for key in {*transaction.fetch_all(), *records} - {SEQNUM_KEY}:
                    transaction.store(key, records.get(key, b""))


def was_imported(node: Node) -> bool:
    """Whether the cluster's databases and this host's are of one Samba."""
    return _IMPORTED.exists(node)


def mark_imported(node: Node) -> None:
    """See `was_imported`."""
    _IMPORTED.write(node, True)


def export_databases(node: Node, read: DatabaseReader, configuration: SambaConfiguration) -> None:
    """Replace the host's files by the cluster's records: passwords may have changed. Raises OSError, too."""
    for name, file in _files(configuration).items():
        if not (records := read(name)):
            continue
        if file.exists():
            _keep_copy(file)
        _write(file, records)
    mark_imported(node)


def mirror_passwords(connection: Connection, configuration: SambaConfiguration) -> None:
    """Replace the host's own passwords by the cluster's, and keep the first file. Raises OSError, too.

    If a template writes the old smb.conf again, smbd uses the host's file. That must not admit a user who
    has been removed or disabled since, or a password that has been replaced.
    """
    file = _files(configuration)[PASSWORDS]
    records = fetch_database(connection, PASSWORDS)
    if not records or not file.exists() or records == _read(file):
        return
    if not Path(f"{file}.before-ctdbpy").exists():
        _keep_copy(file)
    _write(file, records)


def _write(file: Path, records: dict[bytes, bytes]) -> None:
    new = Path(f"{file}.new")
    with Tdb.open(new, open_flags=os.O_RDWR | os.O_CREAT | os.O_TRUNC) as tdb:
        for key, value in records.items():
            tdb.store(key, value)
    rename_durably(new, file)


def _keep_copy(file: Path) -> None:
    names = (Path(f"{file}.before-ctdbpy{number or ''}") for number in count())
    shutil.copy2(file, next(each for each in names if not each.exists()))


def _files(configuration: SambaConfiguration) -> dict[str, Path]:
    files = {
        name: Path(configuration.text("global", parameter), name)
        for parameter, names in _DATABASES.items()
        for name in names
    }
    backend, _, path = configuration.text("global", "passdb backend").partition(":")
    if backend == "tdbsam" and path:
        if Path(path).name != "passdb.tdb":
            raise ServiceError(f"cannot take over the passwords in {path!r}: name that file passdb.tdb")
        files["passdb.tdb"] = Path(path)
    return files


def _read(file: Path) -> dict[bytes, bytes]:
    if not file.exists() or not file.stat().st_size:
        return {}
    with Tdb.open(file, open_flags=os.O_RDWR) as tdb:
        return dict(tdb.traverse())


def fetch_database(connection: Connection, name: str) -> dict[bytes, bytes]:
    """With a connection, this is a `DatabaseReader`."""
    if local_path(connection, name) is None:
        return {}
    with Transaction(connection, find_database(connection, name), readonly=True) as transaction:
        return {key: value for key, value in transaction.fetch_all().items() if value and key != SEQNUM_KEY}
