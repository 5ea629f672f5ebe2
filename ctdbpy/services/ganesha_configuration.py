# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads NFS-Ganesha's configuration, and its records of NFSv4 clients.

An NFSv4 client may claim its locks only from a server that knows the client from before. NFS-Ganesha keeps a
directory for each of its clients, named after the client. To take over clients of another server, it reads
such directories below RecoveryRoot/WORD/RecoveryDir when it gets `5:WORD` over D-Bus. Upstream's recipes use
an address as WORD.

Source: nfs-ganesha 4.3, ganesha-core-config(8) and src/SAL/recovery/recovery_fs.c.
"""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from ctdbpy.errors import ServiceError

#: WORD for the clients of other nodes. It is not an address, so NFS-Ganesha releases no NFSv3 locks for it.
WORD: Final = "ctdb"
_INCLUDES_MAX: Final = 100
_NAME_BYTES_MAX: Final = 4096
_INCLUDE: Final = re.compile(r"^[ \t]*%include[ \t]+\"?([^\s\";]+)\"?[ \t;]*$", re.MULTILINE)
_QUOTED: Final = r""""(?:\\.|[^"\\])*"|'[^']*'"""
#: A comment, or a text in quotes, in which '#' begins none.
_COMMENT: Final = re.compile(rf"({_QUOTED})|#.*")


class GaneshaConfiguration:
    """A configuration file and the files that it includes."""

    def __init__(self, path: Path) -> None:
        """Raises ServiceError if the file cannot be read."""
        self._includes = 0
        self._text = self._read(path)

    def exports(self) -> list[str]:
        """The exported directories."""
        return [path for path in self._values("Path") if path]

    def value(self, name: str, default: str = "") -> str:
        """A parameter's value. If several blocks have the parameter, the first one counts."""
        return next(iter(self._values(name)), default)

    @property
    def speaks_4(self) -> bool:
        """Whether clients may use NFSv4. That is the default."""
        core = re.search(r"\bNFS_CORE_PARAM\s*\{([^}]*)", self._text, re.IGNORECASE)
        said = core and re.search(r"\b(?:NFS_)?Protocols\s*=\s*([^;]*)", core[1], re.IGNORECASE)
        return not said or "4" in said[1]

    @property
    def recovers(self) -> bool:
        """Whether it can take over NFSv4 clients of other servers from files.

        With RADOS it does that by itself.
        """
        return self.speaks_4 and self._backend == "fs"

    def complaints(self) -> list[str]:
        """Settings that make NFSv4 clients lose their locks when an address moves, each with its repair."""
        backend = self.value("RecoveryBackend", "fs").lower()
        if not self.speaks_4 or backend.startswith("rados"):
            return []
        found = []
        if not self.recovers:
            found.append(
                f"with RecoveryBackend = {backend} no clients are taken over: set 'RecoveryBackend = fs'"
            )
        if not self.value("Server_Scope"):
            found.append(
                "clients take the nodes for unrelated servers: set the same 'Server_Scope = \"NAME\"' "
                "in the block NFSv4 on all nodes"
            )
        return [f"NFSv4 clients lose their locks when an address moves: {each}" for each in found]

    # -- records of clients -------------------------------------------------------------------

    @property
    def records(self) -> Path:
        """The directory with its own clients.

        If it knows of other servers, there is one more level, for each server.
        """
        return self._root / self._directory

    def clients(self) -> set[str]:
        """Its own clients, each as the path of its directory: a long name is split into several levels."""
        found: set[str] = set()
        for top in _directories(self.records):
            if re.fullmatch(r"node-?\d+", top):
                found |= {os.path.relpath(each, top) for each in _leaves(self.records, top)}
            elif top != WORD:
                found |= _leaves(self.records, top)
        return found

    def offer(self, clients: Iterable[str]) -> None:
        """Create directories for clients of other nodes where NFS-Ganesha looks for them.

        Raises ServiceError.
        """
        place = self._root / WORD / self._directory
        try:
            shutil.rmtree(place, ignore_errors=True)
            place.mkdir(parents=True)
            for client in clients:
                if _is_name(client):
                    (place / client).mkdir(parents=True, exist_ok=True)
        except OSError as error:
            raise ServiceError(
                f"cannot list clients for NFS-Ganesha in '{place}': {error.strerror}"
            ) from None

    # -- private --------------------------------------------------------------------------------

    def _values(self, name: str) -> list[str]:
        found = re.findall(rf"\b{name}\s*=\s*({_QUOTED}|[^;\"}}\n]*)", self._text, re.IGNORECASE)
        return [_unquoted(each.strip()) for each in found]

    @property
    def _backend(self) -> str:
        return self.value("RecoveryBackend", "fs").lower()

    @property
    def _root(self) -> Path:
        return Path(self.value("RecoveryRoot", "/var/lib/nfs/ganesha"))

    @property
    def _directory(self) -> str:
        return self.value("RecoveryDir", "v4recov")

    def _read(self, path: Path) -> str:
        try:
            text = path.read_text(encoding="utf-8", errors="replace")
        except OSError as error:
            raise ServiceError(f"cannot read '{path}': {error.strerror}") from None
        return _INCLUDE.sub(lambda found: self._include(path.parent / found[1]), _COMMENT.sub(r"\1", text))

    def _include(self, path: Path) -> str:
        self._includes += 1
        return self._read(path) if self._includes <= _INCLUDES_MAX and path.exists() else ""


def names_from(clients: Iterable[str], addresses: set[str]) -> list[str]:
    """The names that clients at these addresses use for themselves.

    A directory's name has both: `::ffff:192.0.2.1-(22:Linux NFSv4.2 host)`.
    """
    found = []
    for client in clients:
        address, _, rest = client.replace("/", "").partition("-(")
        if address.removeprefix("::ffff:") in addresses:
            name = rest.partition(":")[2].removesuffix(")")
            found.append(_from_hexadecimal(name) if name.startswith("0x") else name)
    return [name for name in found if name]


def _unquoted(text: str) -> str:
    if text.startswith('"'):
        return re.sub(r"\\(.)", r"\1", text[1:-1])
    return text[1:-1] if text.startswith("'") else text


def _from_hexadecimal(text: str) -> str:
    """Decode a hexadecimal name. NFS-Ganesha writes names with a slash like that, as those of NFSv4.0."""
    try:
        return bytes.fromhex(text[2:]).replace(b"\0", b"").decode(errors="replace")
    except ValueError:
        return text


def _leaves(root: Path, top: str) -> set[str]:
    """The directories below `top` that have no subdirectories."""
    found = set()
    for place, directories, _files in os.walk(root / top):
        if not directories:
            found.add(os.path.relpath(place, root))
    return found - {top} if re.fullmatch(r"node-?\d+", top) else found


def _directories(place: Path) -> list[str]:
    try:
        return [entry.name for entry in os.scandir(place) if entry.is_dir(follow_symlinks=False)]
    except OSError:
        return []  # NFS-Ganesha has not been started yet.


def _is_name(client: str) -> bool:
    """Whether a name is safe as a path below the recovery directory, and not too long."""
    parts = client.split("/")
    return len(client.encode()) <= _NAME_BYTES_MAX and all(part not in ("", ".", "..") for part in parts)
