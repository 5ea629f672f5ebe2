# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads NFS-Ganesha's configuration, and says what it means. `ganesha_syntax` parses it.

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
from ctdbpy.servers.facts.locations import Share
from ctdbpy.servers.facts.nfs_servers import ConfiguredExport
from ctdbpy.servers.nfs.servers.base import edit_files
from ctdbpy.servers.nfs.servers.ganesha_syntax import (
    FALSE_WORDS,
    TRUE_WORDS,
    Block,
    expand,
    export_id,
    parse,
)

#: A `%dir` often has a file for each export, and a server can have 65535 exports.
_INCLUDES_MAX: Final = 100_000
#: These FSALs serve directories of this host. With the others, such as CEPH and GLUSTER, `Path` lies inside
#: the storage.
_LOCAL_FSALS: Final = frozenset({"VFS", "XFS", "GPFS", "LUSTRE"})
#: These FSALs need no storage, so they never wait for one.
_MEMORY_FSALS: Final = frozenset({"MEM", "PSEUDO"})
#: A client that is no address, network, netgroup or pattern.
_HOST_NAME: Final = re.compile(r"(?![\d.]+$)[\w.-]+")
_CACHE_BLOCKS: Final = ("mdcache", "cacheinode")
_PORT_DEFAULT: Final = "EXPORT_DEFAULTS { PrivilegedPort = true; }  # For going back to ctdbpy 0.3."


class GaneshaConfiguration:
    """A configuration file and the files that it includes."""

    def __init__(self, path: Path, *, without: Path | None = None) -> None:
        """without: an included file to skip. Raises CheckError if the file cannot be read."""
        self._path = path
        self._included: set[str] = set()
        self._includes = 0
        self._text = self._read(path, (os.path.realpath(without),) if without else ())
        self._top = parse(self._text)
        self._exports = self._top.named("export")
        self._defaults = self._merged("export_defaults")

    def exports(self) -> list[Share]:
        """The exported directories of this host."""
        found = []
        for export in self._exports:
            if _is_local(export):
                found += [Share(path, self._is_writable(export)) for path in export.find_all("path") if path]
        return found

    def direct_storage(self) -> set[tuple[str, str]]:
        """See `shares.FileServer`."""
        return {
            (CEPHFS, export.find("filesystem")) if fsal == "CEPH" else (f"FSAL {fsal}", "")
            for export in self._exports
            if not _is_local(export)
            for fsal in _fsals(export) - _MEMORY_FSALS
        }

    def describe_exports(self) -> list[ConfiguredExport]:
        """All exports, also those of storage that is not mounted here."""
        found = []
        for export in self._exports:
            for path in export.find_all("path")[:1]:
                described = ConfiguredExport(
                    path=path,
                    export_id=export_id(export),
                    clients=self._allowed_clients(export),
                    read_only=not self._is_writable(export),
                    is_mounted=_is_local(export),
                )
                if (pseudo := export.find_all("pseudo")) and "PSEUDO" not in _fsals(export):
                    described["pseudo"] = pseudo[0]
                if "CEPH" in _fsals(export):
                    described["location"] = [CEPHFS, export.find("filesystem"), path]
                elif "GLUSTER" in _fsals(export):
                    described["location"] = [GLUSTERFS, export.find("volume"), export.find("volpath")]
                found.append(described)
        return found

    def describe_ids(self) -> dict[str, str]:
        """See `NfsServer.ids_by_hand`. Exports of several file systems can all have the `Path` /."""
        found = {}
        for export in self._exports:
            words = f"Export_Id {export_id(export)}"
            if file_system_id := export.find("filesystem_id"):
                words += f" and Filesystem_Id {file_system_id}"
            for path in [*export.find_all("pseudo"), *export.find_all("path")][:1]:
                found[os.path.normpath(path)] = words
        return found

    def ids_with_host_names(self) -> set[int]:
        """The exports with a client that the server resolves when it loads them, admitted or not."""
        found: set[int] = set()
        for export in self._exports:
            number = export_id(export)
            if number is not None and any(map(_HOST_NAME.fullmatch, _clients(export))):
                found.add(number)
        return found

    @property
    def is_empty(self) -> bool:
        """Whether it has nothing but comments."""
        return not self._text.strip()

    @property
    def has_export_settings(self) -> bool:
        """Whether it has exports or defaults for them. `%url` can hide both."""
        return "%url" in self._text or bool(self._top.named("export", "export_defaults"))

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
        name = "pseudo" if self.is_on("mount_path_pseudo") else "path"
        found = []
        for export in self._exports:
            if _is_remote(export) and self._is_writable(export):
                found += export.find_all(name)[:1] if self._serves_version(export, 3) else []
        return found

    def uses_fsal(self, name: str, version: int) -> bool:
        """Whether a writable export with this FSAL is offered by this version of NFS."""
        return version in self.versions and any(
            name in _fsals(export) and self._is_writable(export) and self._serves_version(export, version)
            for export in self._exports
        )

    def remote_pseudo_paths(self) -> list[str]:
        """`Pseudo` of each export that does not use a mount. `%url` can hide any export, and counts as ""."""
        first_blocks: dict[tuple[str, ...], str] = {}
        for export in filter(_is_remote, self._exports):
            # A managed export's second block has its NFSv4 path, which is no directory of this host.
            directory = (*sorted(_fsals(export)), *export.find_all("path", "filesystem", "volume", "volpath"))
            first_blocks.setdefault(directory, export.find("pseudo"))
        found = list(first_blocks.values())
        if "%url" in self._text:
            found.append("")
        return found

    def value(self, name: str, default: str = "") -> str:
        """A parameter's value. If several blocks have the parameter, the first one counts."""
        return self._top.find(name.lower(), default)

    @property
    def versions(self) -> tuple[int, ...]:
        """The versions of NFS that clients may use."""
        protocols = self._merged("nfs_core_param").find_all("protocols", "nfs_protocols")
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
        return self.value(name).lower() in TRUE_WORDS

    def is_off(self, name: str) -> bool:
        """Whether a boolean parameter is set to false."""
        return self.value(name).lower() in FALSE_WORDS

    def stale_cache_warnings(self, watched: Iterable[str]) -> list[Condition]:
        """Settings that give old answers to a branch cache after a reported change in these directories."""
        directories = [Path(each) for each in watched]
        fixes: list[str] = []
        for export in self._exports:
            path = Path(export.find("path", "."))
            # It is unknown where a node has mounted the storage of another FSAL.
            is_remote = _is_remote(export)
            if any(is_remote or path.is_relative_to(d) or d.is_relative_to(path) for d in directories):
                fixes += self._cache_fixes(export)
        return [codes.BRANCH_CACHE_STALE(setting=each) for each in dict.fromkeys(fixes)]

    def cache_fixes(self) -> list[str]:
        """The settings without which it answers for a writable export from its own cache."""
        exports = (each for each in self._exports if self._is_writable(each))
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
        if self.value("Dir_Chunk") or any("RGW" in _fsals(each) for each in self._exports):
            return ""
        if not self._top.named(*_CACHE_BLOCKS):
            return "MDCACHE { Dir_Chunk = 0; }\n"
        edit_files(self.files, _without_directory_cache)
        return ""

    def _cache_fixes(self, export: Block) -> Iterator[str]:
        own = export.find_all("attr_expiration_time")
        if (own or self._defaults.find_all("attr_expiration_time")) != ["0"]:
            path = export.find("path")
            block = f"the export of '{path}'" if own else "the block EXPORT_DEFAULTS"
            yield f"'Attr_Expiration_Time = 0' in {block}"
        if self.caches_directories:
            yield "'Dir_Chunk = 0' in the block MDCACHE"

    # -- private --------------------------------------------------------------------------------

    @property
    def _backend(self) -> str:
        return self.value("RecoveryBackend", "fs").lower()

    def _merged(self, name: str) -> Block:
        """The contents of all blocks with this name."""
        merged = Block(name)
        for block in self._top.named(name):
            merged.parameters += block.parameters
            merged.blocks += block.blocks
        return merged

    def _serves_version(self, export: Block, version: int) -> bool:
        versions = export.find_all("protocols") or self._defaults.find_all("protocols")
        return not versions or str(version) in "".join(versions)

    def _allowed_clients(self, export: Block) -> list[str]:
        def is_allowed(*blocks: Block) -> bool:
            """The first of these blocks that has an access type decides."""
            for block in blocks:
                if access := block.own("access_type"):
                    return access.value.lower() != "none"
            return False

        found = []
        for client in export.named("client") or self._defaults.named("client"):
            if is_allowed(client, export, self._defaults):
                found += _clients(client)
        if is_allowed(export, self._defaults):
            found.append("*")
        return found

    def _is_writable(self, export: Block) -> bool:
        # An export's blocks CLIENT may allow more than the export itself.
        kinds = export.find_all("access_type") or self._defaults.find_all("access_type")
        return "RW" in map(str.upper, kinds)

    def _read(self, path: Path, outer: tuple[str, ...] = ()) -> str:
        """The file's text with its includes. outer: the real paths of the files that include it."""
        try:
            text = path.read_text(encoding="utf-8", errors="replace")
        except OSError as error:
            raise CheckError(f"cannot read '{path}': {error.strerror}") from None

        def include(directive: str, name: str) -> str:
            target = path.parent / name
            files = [target] if directive == "include" else _files(target)
            return "\n".join(self._include(file, (*outer, os.path.realpath(path))) for file in files)

        return expand(text.replace(_PORT_DEFAULT, ""), include)

    def _include(self, path: Path, outer: tuple[str, ...]) -> str:
        self._includes += 1
        if self._includes > _INCLUDES_MAX or not path.exists() or os.path.realpath(path) in outer:
            return ""
        self._included.add(os.path.realpath(path))
        return self._read(path, outer)


def fsal_libraries_of(text: str) -> set[str]:
    """The FSALs that the exports in one file need. The server itself has PSEUDO."""
    exports = parse(expand(text, lambda _kind, _path: "")).named("export")
    return {name for export in exports for name in _fsals(export)} - {"PSEUDO"}


def without_port_default(text: str) -> str:
    """Remove the line that releases 0.4 and 0.5 add to ganesha.conf."""
    return re.sub(rf"{re.escape(_PORT_DEFAULT)}\r?\n?", "", text)


def _files(target: Path) -> list[Path]:
    """The files of a `%dir`, whose last part may be a pattern. NFS-Ganesha skips symbolic links."""
    found = target.parent.glob(target.name) if set(target.name) & set("*?[") else target.glob("*")
    return sorted(file for file in found if file.is_file() and not file.is_symlink())


def _without_directory_cache(text: str) -> str:
    for block in reversed(parse(text).named(*_CACHE_BLOCKS)):
        text = f"{text[: block.body]} Dir_Chunk = 0;{text[block.body :]}"
    return text


def _clients(block: Block) -> list[str]:
    return " ".join(block.find_all("clients")).replace(",", " ").split()


def _fsals(export: Block) -> set[str]:
    """The names of an export's FSAL, and of those on which that is stacked."""
    return {name.upper() for block in export.named("fsal") for name in block.find_all("name")}


def _is_local(export: Block) -> bool:
    return not _fsals(export) or bool(_fsals(export) & _LOCAL_FSALS)


def _is_remote(export: Block) -> bool:
    """Whether the server reaches an export's storage without a mount."""
    return not _is_local(export) and bool(_fsals(export) - _MEMORY_FSALS)
