# SPDX-License-Identifier: GPL-3.0-or-later
"""Completes an installation by pip: puts programs, units and event scripts where a package has them.

A list of the installed files and their digests is kept beside the event scripts. A file is replaced or
removed only while it matches that list. The RPM is built with this, too.
"""

from __future__ import annotations

import hashlib
import os
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.errors import ClientError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.programs import run_program

_DATA: Final = "/usr/share/ctdb"
_LIST: Final = f"{_DATA}/ctdbpy-files"
_UNITS: Final = "/usr/lib/systemd/system"
_ENABLED: Final = "/etc/ctdb/events/legacy"
#: The scripts that every node needs. Without scripts a node always counts as healthy.
_DEFAULT_SCRIPTS: Final = ("00.ctdb", "01.reclock", "05.system", "10.interface", "95.database")
#: pip installs these with a prefix, so that they do not hide Samba's programs by accident.
_UPSTREAM_NAMES: Final = {
    "ctdbpy-ctdbd": "/usr/sbin/ctdbd",
    **{f"ctdbpy-{name}": f"/usr/bin/{name}" for name in ("ctdb", "onnode", "ltdbtool", "ping_pong")},
}
#: The environment may have the pages of other packages, too.
_MAN_PAGES: Final = ("ctdb*", "cluster.yaml.5", "onnode.1", "ltdbtool.1", "ping_pong.1")
#: Files below the environment's share/ctdbpy: their pattern, directory and mode.
_COPIES: Final = (
    ("events/legacy/*.script", f"{_DATA}/events/legacy", 0o755),
    ("functions", _DATA, 0o644),
    ("statd-callout", _DATA, 0o755),
    ("notify.sh", _DATA, 0o755),
    ("scripts/*", f"{_DATA}/scripts", 0o755),
    ("helpers/*", "/usr/libexec/ctdb", 0o755),
    ("etc/*.service", _UNITS, 0o644),
)
_DIRECTORIES: Final = (
    _ENABLED,
    "/etc/ctdb/events/notification",
    "/etc/ctdb/nfs-checks.d",
    "/etc/ctdbpy",
    "/var/log/ctdb",
)
#: Below this, a file that an administrator has made or edited stays as it is.
_CONFIGURATION: Final = "/etc/"
_SYSTEMCTL_TIMEOUT_S: Final = 180.0


def _digest(content: str | tuple[bytes, int]) -> str:
    return hashlib.sha256(os.fsencode(content) if isinstance(content, str) else content[0]).hexdigest()


@dataclass(frozen=True, slots=True)
class SystemFiles:
    """root: where the system's `/` is. environment: the Python environment, as this process finds it.

    The methods raise ClientError and OSError.
    """

    root: Path = Path("/")
    environment: Path = Path(sys.prefix)

    def install(self) -> list[str]:
        """Install the files, or update those of an earlier run. Returns their paths."""
        wanted, before = dict(self._contents()), self._listed()
        foreign = self._foreign(wanted, before)
        if in_the_way := sorted(path for path in foreign if not path.startswith(_CONFIGURATION)):
            raise ClientError(
                f"cannot install, nothing was changed: '{in_the_way[0]}' exists already; "
                "remove the package ctdb or ctdbpy, and what it has left there"
            )
        wanted = {path: content for path, content in wanted.items() if path not in foreign}
        now = {(path, _digest(content)) for path, content in wanted.items()}
        # First the list, so that the next run can finish or undo an interrupted one.
        self._write_list(before | now)
        for path, content in wanted.items():
            self._link(path, content) if isinstance(content, str) else self._write(path, *content)
        outdated = {path for path, _ in before} - wanted.keys()
        self._remove(outdated - self._foreign(outdated, before))
        self._write_list(now)
        for directory in _DIRECTORIES:
            self._make_directory(self._at(directory))
        if not any(self._at(_ENABLED).glob("*.script")):
            for name in _DEFAULT_SCRIPTS:
                self._link(f"{_ENABLED}/{name}.script", f"{_DATA}/events/legacy/{name}.script")
        self._systemctl("daemon-reload")
        return sorted(wanted)

    def uninstall(self, prepare_host: Callable[[], None] = lambda: None) -> list[str]:
        """Stop the services, and remove the files. Configuration and databases stay. Returns their paths.

        prepare_host: is called after the checks, unless the root is that of an image.
        """
        if not (listed := self._listed()):
            raise ClientError("cannot uninstall: 'ctdbctl system install' has installed nothing here")
        foreign = self._foreign((path for path, _ in listed), listed)
        if replaced := sorted(path for path in foreign if not path.startswith(_CONFIGURATION)):
            raise ClientError(
                f"cannot uninstall, nothing was changed: '{replaced[0]}' has been replaced or edited; "
                "remove that file, or the package that it belongs to"
            )
        if self.root == Path("/"):
            prepare_host()
        paths = sorted({path for path, _ in listed} - foreign)
        if units := [
            Path(path).name for path in paths if path.startswith(_UNITS) and self._at(path).exists()
        ]:
            # If the daemon cannot stop, nothing is removed: its addresses have to move first.
            self._systemctl("stop", *(unit.replace("@", "@*") for unit in units))
            self._systemctl("disable", *units)
        self._remove({*paths})
        self._remove({_LIST})
        self._systemctl("daemon-reload")
        return paths

    def _contents(self) -> Iterator[tuple[str, str | tuple[bytes, int]]]:
        """Each path, with the target of its link, or with its data and mode."""
        share = self.environment / "share"
        if not (share / "ctdbpy/functions").is_file():
            raise ClientError(
                "cannot install: this ctdbctl was not installed by pip into a virtual environment"
            )
        prefix = self.environment
        if prefix.is_relative_to(self.root):
            prefix = "/" / prefix.relative_to(self.root)
        for program in (*self.environment.glob("bin/ctdbpy*"), self.environment / "bin/ctdbctl"):
            yield (
                _UPSTREAM_NAMES.get(program.name, f"/usr/bin/{program.name}"),
                f"{prefix}/bin/{program.name}",
            )
        yield "/usr/sbin/mount.fuse.ctdbpy-cache", f"{prefix}/bin/ctdbpy-cache"
        for pattern, directory, mode in _COPIES:
            for source in (share / "ctdbpy").glob(pattern):
                # rpc.statd and others run scripts without the daemon's variables.
                data = source.read_bytes().replace(
                    b"PYTHON:-python3}", os.fsencode(f"PYTHON:-{prefix}/bin/python}}")
                )
                yield f"{directory}/{source.name}", (data, mode)
        yield "/etc/logrotate.d/ctdbpy", ((share / "ctdbpy/etc/logrotate").read_bytes(), 0o644)
        for name in ("functions", "statd-callout", "notify.sh"):
            yield f"/etc/ctdb/{name}", f"{_DATA}/{name}"
        for page in (page for pattern in _MAN_PAGES for page in share.glob(f"man/man?/{pattern}")):
            yield f"/usr/share/{page.relative_to(share)}", (page.read_bytes(), 0o644)

    def _listed(self) -> set[tuple[str, str]]:
        """Paths and their digests. After an interrupted installation, a path may have two."""
        with suppress(FileNotFoundError):
            lines = self._at(_LIST).read_text(encoding="utf-8").splitlines()
            return {(path, digest) for digest, _, path in (line.partition(" ") for line in lines)}
        return set()

    def _write_list(self, entries: set[tuple[str, str]]) -> None:
        self._write(_LIST, "".join(f"{digest} {path}\n" for path, digest in sorted(entries)).encode(), 0o644)

    def _foreign(self, paths: Iterable[str], listed: set[tuple[str, str]]) -> set[str]:
        """Those of the paths at which a package or an administrator has put something."""

        def is_foreign(path: str) -> bool:
            found = self._at(path)
            if found.is_symlink():
                return (path, _digest(os.readlink(found))) not in listed
            return found.exists() and (path, _digest((found.read_bytes(), 0))) not in listed

        return set(filter(is_foreign, paths))

    def _at(self, path: str) -> Path:
        return self.root / path.lstrip("/")

    def _write(self, path: str, data: bytes, mode: int) -> None:
        self._make_directory(self._at(path).parent)
        replace_file(self._at(path), data, mode)

    def _link(self, path: str, target: str) -> None:
        link = self._at(path)
        self._make_directory(link.parent)
        if not link.is_symlink() or os.readlink(link) != target:
            link.unlink(missing_ok=True)
            link.symlink_to(target)

    def _make_directory(self, directory: Path) -> None:
        if not directory.is_dir():
            self._make_directory(directory.parent)
            directory.mkdir()
            directory.chmod(0o755)

    def _remove(self, paths: set[str]) -> None:
        """Remove files, and those of our directories that are empty then."""
        for path in paths:
            self._at(path).unlink(missing_ok=True)
            for parent in (
                each for each in Path(path).parents if "ctdb" in each.parts and each.parts[1] == "usr"
            ):
                with suppress(OSError):
                    self._at(str(parent)).rmdir()

    def _systemctl(self, *arguments: str) -> None:
        if self.root == Path("/") and Path("/run/systemd/system").is_dir():
            run_program(["systemctl", *arguments], timeout_s=_SYSTEMCTL_TIMEOUT_S, check=True)
