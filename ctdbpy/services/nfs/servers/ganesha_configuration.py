# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads NFS-Ganesha's configuration.

Source: nfs-ganesha 4.3, 6.5 and 9.14, ganesha-core-config(8).
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.schema.storage import CEPHFS, GLUSTERFS
from ctdbpy.errors import CheckError
from ctdbpy.host.files.atomic import rewrite_file
from ctdbpy.services.facts.locations import Share
from ctdbpy.services.nfs.servers.base import ConfiguredExport

#: A `%dir` often has a file for each export, and a server can have 65535 exports.
_INCLUDES_MAX: Final = 100_000
_INCLUDE: Final = re.compile(r"^[ \t]*%(include|dir)[ \t]+\"?([^\s\";]+)\"?[ \t;]*$", re.MULTILINE)
_QUOTED: Final = r""""(?:\\.|[^"\\])*"|'[^']*'"""
_VALUE: Final = rf'{_QUOTED}|[^;"}}\n]*'
_LIST: Final = r"[^;}]*"
#: A comment, or a quoted string, in which '#' does not start a comment.
_COMMENT: Final = re.compile(rf"({_QUOTED})|#.*")
#: These FSALs serve directories of this host. With the others, such as CEPH and GLUSTER, `Path` lies inside
#: the storage.
_LOCAL_FSALS: Final = frozenset({"VFS", "XFS", "GPFS", "LUSTRE"})
#: These FSALs need no storage, so they never wait for one.
_MEMORY_FSALS: Final = frozenset({"MEM", "PSEUDO"})
#: A client that is no address, network, netgroup or pattern.
_HOST_NAME: Final = re.compile(r"(?![\d.]+$)[\w.-]+")
_CACHE_BLOCK: Final = "(?:MDCACHE|CacheInode)"
_PORT_DEFAULT: Final = "EXPORT_DEFAULTS { PrivilegedPort = true; }  # For going back to ctdbpy 0.3."


class GaneshaConfiguration:
    """A configuration file and the files that it includes."""

    def __init__(self, path: Path, *, without: Path | None = None) -> None:
        """without: an included file to skip. Raises CheckError if the file cannot be read."""
        self._path = path
        self._included: set[str] = set()
        self._includes = 0
        self._text = self._read(path, (os.path.realpath(without),) if without else ())
        self._defaults = "".join(_blocks(self._text, "EXPORT_DEFAULTS"))

    def exports(self) -> list[Share]:
        """The exported directories of this host."""
        found = []
        for export in _blocks(self._text, "EXPORT"):
            if _is_local(export):
                found += [Share(path, self._is_writable(export)) for path in _values(export, "Path") if path]
        return found

    def direct_storage(self) -> set[tuple[str, str]]:
        """See `shares.FileServer`."""
        return {
            (CEPHFS, _first(export, "Filesystem")) if fsal == "CEPH" else (f"FSAL {fsal}", "")
            for export in _blocks(self._text, "EXPORT")
            if not _is_local(export)
            for fsal in _fsals(export) - _MEMORY_FSALS
        }

    def describe_exports(self) -> list[ConfiguredExport]:
        """All exports, also those of storage that is not mounted here."""
        found = []
        for export in _blocks(self._text, "EXPORT"):
            for path in _values(export, "Path")[:1]:
                number = next((int(each) for each in _values(export, "Export_Id") if each.isdecimal()), None)
                described = ConfiguredExport(
                    path=path,
                    export_id=number,
                    clients=self._allowed_clients(export),
                    read_only=not self._is_writable(export),
                    is_mounted=_is_local(export),
                )
                if (pseudo := _values(export, "Pseudo")) and "PSEUDO" not in _fsals(export):
                    described["pseudo"] = pseudo[0]
                if "CEPH" in _fsals(export):
                    described["location"] = [CEPHFS, _first(export, "Filesystem"), path]
                elif "GLUSTER" in _fsals(export):
                    described["location"] = [GLUSTERFS, _first(export, "Volume"), _first(export, "Volpath")]
                found.append(described)
        return found

    def ids_with_host_names(self) -> set[int]:
        """The exports with a client that the server resolves when it loads them, admitted or not."""
        found: set[int] = set()
        for export in _blocks(self._text, "EXPORT"):
            clients = re.findall(r"""[^\s,"']+""", " ".join(_values(export, "Clients", _LIST)))
            if any(map(_HOST_NAME.fullmatch, clients)):
                found.update(int(each) for each in _values(export, "Export_Id") if each.isdecimal())
        return found

    @property
    def is_empty(self) -> bool:
        """Whether it has nothing but comments."""
        return not self._text.strip()

    @property
    def has_export_settings(self) -> bool:
        """Whether it has exports or defaults for them. `%url` can hide both."""
        return "%url" in self._text or bool(list(_blocks(self._text, "EXPORT(?:_DEFAULTS)?")))

    @property
    def text(self) -> str:
        """With its includes, and without comments."""
        return self._text

    @property
    def files(self) -> list[Path]:
        return [self._path.resolve(), *map(Path, self._included)]

    def includes(self, path: Path) -> bool:
        """Whether this file is included."""
        return os.path.realpath(path) in self._included

    def remote_v3_exports(self) -> list[str]:
        """The writable NFSv3 exports of storage that is not mounted here, by the paths that clients mount."""
        name = "Pseudo" if self.is_on("mount_path_pseudo") else "Path"
        found = []
        for export in _blocks(self._text, "EXPORT"):
            if not _is_local(export) and _fsals(export) - _MEMORY_FSALS and self._is_writable(export):
                found += _values(export, name)[:1] if self._serves_version(export, 3) else []
        return found

    def uses_fsal(self, name: str, version: int) -> bool:
        """Whether a writable export with this FSAL is offered by this version of NFS."""
        return version in self.versions and any(
            name in _fsals(export) and self._is_writable(export) and self._serves_version(export, version)
            for export in _blocks(self._text, "EXPORT")
        )

    def remote_pseudo_paths(self) -> list[str]:
        """`Pseudo` of each export that does not use a mount. `%url` can hide any export, and counts as ""."""
        remote = (e for e in _blocks(self._text, "EXPORT") if not _is_local(e) and _fsals(e) - _MEMORY_FSALS)
        return [next(iter(_values(each, "Pseudo")), "") for each in remote] + [""] * ("%url" in self._text)

    def value(self, name: str, default: str = "") -> str:
        """A parameter's value. If several blocks have the parameter, the first one counts."""
        return next(iter(_values(self._text, name)), default)

    @property
    def versions(self) -> tuple[int, ...]:
        """The versions of NFS that clients may use."""
        protocols = _values("".join(_blocks(self._text, "NFS_CORE_PARAM")), "(?:NFS_)?Protocols", _LIST)
        return tuple(version for version in (3, 4) if not protocols or str(version) in protocols[0])

    @property
    def serves_v4(self) -> bool:
        """Whether clients may use NFSv4. That is the default."""
        return 4 in self.versions

    @property
    def supports_takeover(self) -> bool:
        """Whether it can take over NFSv4 clients of other servers (`ganesha_clients`)."""
        return self.serves_v4 and self._backend == "fs" and not self.is_on("RecoveryBackendIPBased")

    def is_on(self, name: str) -> bool:
        """Whether a boolean parameter is set to true."""
        return self.value(name).lower() in ("true", "yes", "on")

    def is_off(self, name: str) -> bool:
        """Whether a boolean parameter is set to false."""
        return self.value(name).lower() in ("false", "no", "off")

    def stale_cache_warnings(self, watched: Iterable[str]) -> list[Condition]:
        """Settings that give old answers to a branch cache after a reported change in these directories."""
        directories = [Path(each) for each in watched]
        fixes: list[str] = []
        for export in _blocks(self._text, "EXPORT"):
            path = Path(next(iter(_values(export, "Path")), "."))
            # It is unknown where a node has mounted the storage of another FSAL.
            is_remote = not _is_local(export) and _fsals(export) - _MEMORY_FSALS
            if any(is_remote or path.is_relative_to(d) or d.is_relative_to(path) for d in directories):
                fixes += self._cache_fixes(export)
        return [codes.BRANCH_CACHE_STALE(setting=each) for each in dict.fromkeys(fixes)]

    def cache_fixes(self) -> list[str]:
        """The settings without which it answers for a writable export from its own cache."""
        exports = (each for each in _blocks(self._text, "EXPORT") if self._is_writable(each))
        on_file_systems = (each for each in exports if not _fsals(each) & {*_MEMORY_FSALS, "RGW"})
        return list(dict.fromkeys(fix for each in on_file_systems for fix in self._cache_fixes(each)))

    @property
    def caches_directories(self) -> bool:
        """Whether it caches the names in directories. That holds for all exports, and from its start."""
        return self.value("Dir_Chunk") != "0"

    def turn_directory_cache_off(self) -> str:
        """Add that setting to the block MDCACHE. Without such a block, return one: only the first counts.

        A value that the administrator has chosen stays. The FSAL RGW needs the cache. Raises OSError.
        """
        if self.value("Dir_Chunk") or "RGW" in _fsals(self._text):
            return ""
        if not list(_blocks(self._text, _CACHE_BLOCK)):
            return "MDCACHE { Dir_Chunk = 0; }\n"
        opening = rf"(?i){_QUOTED}|#.*|(\b{_CACHE_BLOCK}(?:\s|#.*\n)*\{{)".encode()
        for file in self.files:
            old = file.read_bytes()
            new = re.sub(opening, lambda found: found[0] + b" Dir_Chunk = 0;" * bool(found[1]), old)
            if new != old:
                rewrite_file(file, new)
        return ""

    def _cache_fixes(self, export: str) -> Iterator[str]:
        own = _values(export, "Attr_Expiration_Time")
        if (own or _values(self._defaults, "Attr_Expiration_Time")) != ["0"]:
            path = _first(export, "Path")
            block = f"the export of '{path}'" if own else "the block EXPORT_DEFAULTS"
            yield f"'Attr_Expiration_Time = 0' in {block}"
        if self.caches_directories:
            yield "'Dir_Chunk = 0' in the block MDCACHE"

    # -- private --------------------------------------------------------------------------------

    @property
    def _backend(self) -> str:
        return self.value("RecoveryBackend", "fs").lower()

    def _serves_version(self, export: str, version: int) -> bool:
        versions = _values(export, "Protocols", _LIST) or _values(self._defaults, "Protocols", _LIST)
        return not versions or str(version) in "".join(versions)

    def _allowed_clients(self, export: str) -> list[str]:
        def is_allowed(*blocks: str) -> bool:
            return [*_values(";".join(blocks), "Access_Type"), "none"][0].lower() != "none"

        inherited = f"{export};{self._defaults}"
        blocks = list(_blocks(export, "CLIENT")) or list(_blocks(self._defaults, "CLIENT"))
        for block in list(_blocks(inherited, "CLIENT")):
            inherited = inherited.replace(block, "", 1)
        lists = [
            each
            for block in blocks
            if is_allowed(block, inherited)
            for each in _values(block, "Clients", _LIST)
        ]
        return re.findall(r'[^\s,"]+', " ".join(lists)) + (["*"] if is_allowed(inherited) else [])

    def _is_writable(self, export: str) -> bool:
        # An export's blocks CLIENT may allow more than the export itself.
        kinds = _values(export, "Access_Type") or _values(self._defaults, "Access_Type")
        return "RW" in map(str.upper, kinds)

    def _read(self, path: Path, outer: tuple[str, ...] = ()) -> str:
        """The file's text with its includes. outer: the real paths of the files that include it."""
        try:
            text = path.read_text(encoding="utf-8", errors="replace")
        except OSError as error:
            raise CheckError(f"cannot read '{path}': {error.strerror}") from None

        def expand(found: re.Match[str]) -> str:
            target = path.parent / found[2]
            files = [target] if found[1] == "include" else _files(target)
            return "\n".join(self._include(file, (*outer, os.path.realpath(path))) for file in files)

        return _INCLUDE.sub(expand, _COMMENT.sub(r"\1", text.replace(_PORT_DEFAULT, "")))

    def _include(self, path: Path, outer: tuple[str, ...]) -> str:
        self._includes += 1
        if self._includes > _INCLUDES_MAX or not path.exists() or os.path.realpath(path) in outer:
            return ""
        self._included.add(os.path.realpath(path))
        return self._read(path, outer)


def with_port_default(text: str, *, is_wanted: bool) -> str:
    """Add or remove a line of ganesha.conf, without which release 0.3 would admit calls from any port."""
    if not is_wanted:
        return re.sub(rf"{re.escape(_PORT_DEFAULT)}\r?\n?", "", text)
    return text if _PORT_DEFAULT in text else f"{text.rstrip()}\n{_PORT_DEFAULT}\n"


def _files(target: Path) -> list[Path]:
    """The files of a `%dir`, whose last part may be a pattern. NFS-Ganesha skips symbolic links."""
    found = target.parent.glob(target.name) if set(target.name) & set("*?[") else target.glob("*")
    return sorted(file for file in found if file.is_file() and not file.is_symlink())


def _values(text: str, name: str, value: str = _VALUE) -> list[str]:
    """The values of a parameter. What only looks like one inside a quoted string does not count."""
    found = re.finditer(rf"{_QUOTED}|\b{name}\s*=\s*({value})", text, re.IGNORECASE)
    return [_unquote(each[1].strip()) for each in found if each[1] is not None]


def _first(text: str, name: str) -> str:
    return next(iter(_values(text, name)), "")


def _blocks(text: str, name: str) -> Iterator[str]:
    """The text of each block with this name, with the blocks inside it."""
    depth, begin, level = 0, 0, -1
    for token in re.finditer(rf"{_QUOTED}|(\b{name}\s*)?\{{|\}}", text, re.IGNORECASE):
        if token[0] == "}":
            depth -= 1
            if begin and depth == level:
                yield text[begin : token.start()]
                begin = 0
        elif token[0].endswith("{"):
            if token[1] and not begin:
                begin, level = token.end(), depth
            depth += 1


def _fsals(export: str) -> set[str]:
    return {name.upper() for block in _blocks(export, "FSAL") for name in _values(block, "Name")}


def _is_local(export: str) -> bool:
    return not _fsals(export) or bool(_fsals(export) & _LOCAL_FSALS)


def _unquote(text: str) -> str:
    if text.startswith('"'):
        return re.sub(r"\\(.)", r"\1", text[1:-1])
    return text[1:-1] if text.startswith("'") else text
