# SPDX-License-Identifier: GPL-3.0-or-later
"""Root directories for a lab's nodes: a release of Debian with one version of Samba, and one cluster daemon.

    $CTDBPY_DEBIANS/samba-4.25/base             debootstrap, and the packages that labs have asked for so far
    $CTDBPY_DEBIANS/samba-4.25/ctdbpy-DIGEST    a copy of it, with this tree's Debian package installed
    $CTDBPY_DEBIANS/samba-4.25/debian-DIGEST    a copy with Debian's package ctdb, which conflicts with ours
    $CTDBPY_DEBIANS/samba-4.25/torture-DIGEST   a copy with smbtorture, whose package depends on ctdb

A copy shares the files of /usr with the base by hard links. That is safe, because dpkg replaces a file by a
rename. A copy never changes: a change of the base or of the product gives a new one.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import platform
import re
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.errors import LabError
from ctdbpy.lab.namespaces import state_dirs


@dataclass(frozen=True, slots=True)
class Release:
    """The Debian suite that provides a version of Samba."""

    suite: str
    is_backport: bool = False


RELEASES: Final = {
    "4.17": Release("bookworm"),
    "4.22": Release("trixie"),
    "4.25": Release("trixie", is_backport=True),
}

_TREE: Final = Path(__file__).resolve().parents[3]
#: What every node has. Debian's event scripts need the last three, although its ctdb does not depend on all.
#: Without iptables, clients reconnect to an address that is leaving, and then wait for their timeout.
_BASICS: Final = (
    *("samba", "samba-vfs-modules", "smbclient", "tdb-tools"),
    *("iproute2", "iputils-ping", "nftables", "procps", "psmisc"),
    *("ethtool", "iptables", "init-system-helpers"),
)
#: The Debian package is made of these, apart from its documents.
_PRODUCT: Final = ("ctdbpy", "eventscripts", "etc", "packaging/build", "packaging/debian", "pyproject.toml")
_NOT_PRODUCT: Final = re.compile(r"^ctdbpy/(lab|sim)/|__pycache__|\.so$|/agent/call$")
_DEBIAN_PACKAGES: Final = {"debian": "ctdb", "torture": "samba-testsuite"}
_STAGING: Final = "draft"
_STEP_TIMEOUT_S: Final = 3600.0
#: A younger copy is not removed, because the lab that has asked for it may not be up yet.
_MIN_AGE_S: Final = 600.0


def default_samba() -> str:
    """Return the version of Samba in this machine's release of Debian, or else the newest stable one."""
    return "4.17" if _machine_suite() == "bookworm" else "4.22"


def prepare(samba: str, flavour: str, packages: Sequence[str] = ()) -> Path:
    """Return a root directory with this Samba, the daemon of this flavour, and these packages.

    Whatever is missing is downloaded and built, which takes minutes the first time. Raises `LabError`.
    """
    release = RELEASES[samba]
    home = _cache_directory() / f"samba-{samba}"
    base = home / "base"
    package = _build_product(release.suite) if flavour == "ctdbpy" else None
    with _locked(home / "lock"):
        if not base.exists():
            _bootstrap(base, release)
        _satisfy(base, [*_BASICS, *packages, *(_dependencies(package) if package else ())])
        if not (found := version(base, "samba")).startswith(f"{samba}."):
            if not release.is_backport:
                raise LabError(f"cannot run Samba {samba}: Debian has {found} in its place now ('{base}')")
            _log(f"Debian's backports have Samba {found} now, which runs in place of {samba}")
        digest = hashlib.sha256((base / "var/lib/dpkg/status").read_bytes())
        digest.update(package.name.encode() if package else b"")
        root = home / f"{flavour}-{digest.hexdigest()[:12]}"
        if not root.exists():
            _copy_with_daemon(base, root, package or _DEBIAN_PACKAGES[flavour])
        root.touch()
        _remove_unused(home, flavour)
    return root


def package(samba: str) -> Path:
    """Return this tree's Debian package for the release of Debian that has this Samba."""
    return _build_product(RELEASES[samba].suite)


def version(root: Path, package: str) -> str:
    """Return upstream's version of a package that is installed in a root directory, such as "4.25.4"."""
    query = ["dpkg-query", f"--admindir={root}/var/lib/dpkg", "-Wf", "${source:Upstream-Version}", package]
    return _output(query).partition("+")[0]


def _bootstrap(base: Path, release: Release) -> None:
    _log(f"downloading Debian {release.suite} to {base} (about a minute, once)")
    with _staging_directory(base) as staging:
        _run(
            ["unshare", "--mount", "debootstrap", "--variant=minbase", release.suite, str(staging)],
            base.parent,
        )
        # Debian starts the services that it installs, unless this program forbids it.
        policy = staging / "usr/sbin/policy-rc.d"
        policy.write_text("#!/bin/sh\nexit 101\n", encoding="ascii")
        policy.chmod(0o755)
        settings = 'APT::Install-Recommends "false";\nAPT::Get::Assume-Yes "true";\n'
        if release.is_backport:
            sources = staging / "etc/apt/sources.list"
            mirror = sources.read_text(encoding="ascii").split()[1]
            with sources.open("a", encoding="ascii") as file:
                file.write(f"deb {mirror} {release.suite}-backports main\n")
            settings += f'APT::Default-Release "{release.suite}-backports";\n'
        (staging / "etc/apt/apt.conf.d/lab").write_text(settings, encoding="ascii")


def _satisfy(base: Path, packages: Sequence[str]) -> None:
    """Install the packages that no earlier call has installed. Entries have the syntax of `Depends:`."""
    list_file = base / "var/lib/lab-packages"
    present = list_file.read_text(encoding="utf-8").splitlines() if list_file.exists() else []
    if missing := [each for each in packages if each not in present]:
        _log(f"installing in {base} (a minute or two, once): {' '.join(each.split()[0] for each in missing)}")
        # The first command repairs an installation that was interrupted.
        _run_inside(base, "dpkg", "--configure", "--pending")
        _run_inside(base, "apt-get", "update")
        _run_inside(base, "apt-get", "satisfy", *missing)
        _run_inside(base, "apt-get", "clean")
        list_file.write_text("".join(f"{each}\n" for each in (*present, *missing)), encoding="utf-8")


def _copy_with_daemon(base: Path, root: Path, package: Path | str) -> None:
    _log(f"installing {package if isinstance(package, str) else 'ctdbpy'} in {root}")
    with _staging_directory(root) as staging:
        others = [str(entry) for entry in base.iterdir() if entry.name != "usr"]
        _run(["cp", "--archive", *others, str(staging)], root.parent)
        _run(["cp", "--archive", "--link", str(base / "usr"), str(staging)], root.parent)
        if isinstance(package, str):
            _run_inside(staging, "apt-get", "install", package)
        else:
            shutil.copy(package, staging / "root/ctdbpy.deb")
            _run_inside(staging, "dpkg", "--install", "/root/ctdbpy.deb")


def _remove_unused(home: Path, flavour: str) -> None:
    in_use = {state_dir.layout().image for state_dir in state_dirs.list_all()}
    for root in home.glob(f"{flavour}-*"):
        if str(root) not in in_use and time.time() - root.stat().st_mtime > _MIN_AGE_S:
            # Rename it first, so that no lab finds it half removed.
            _remove_staging(home)
            root.rename(home / _STAGING)
            _remove_staging(home)


# -- this tree's package -------------------------------------------------------------------------------


def _build_product(suite: str) -> Path:
    """Return this tree's Debian package for a release. It is built again when the product has changed."""
    cache = _TREE / ".dev/packages"
    with _locked(cache / f"{suite}.lock"):
        package = cache / f"{suite}-{_product_digest()}.deb"
        if not package.exists():
            _log(f"building the package ctdbpy for Debian {suite} (up to five minutes)")
            is_native = suite == _machine_suite() and sys.base_prefix == "/usr"
            output = _run([str(_TREE / "dev"), *(() if is_native else ("on", suite)), "deb"], cache)
            for old in cache.glob(f"{suite}-*.deb"):
                old.unlink()
            built = re.findall(r"^dev: deb: (.+)$", output, re.MULTILINE)[-1]
            (_TREE / built).rename(package)
    return package


def _product_digest() -> str:
    digest = hashlib.sha256()
    for part in _PRODUCT:
        for path in sorted([_TREE / part, *(_TREE / part).rglob("*")]):
            name = str(path.relative_to(_TREE))
            if path.is_file() and not _NOT_PRODUCT.search(name):
                digest.update(name.encode() + b"\0" + path.read_bytes())
    return digest.hexdigest()[:12]


def _dependencies(package: Path) -> list[str]:
    return [each.strip() for each in _output(["dpkg-deb", "--field", str(package), "Depends"]).split(",")]


# -- programs and directories --------------------------------------------------------------------------


def _run_inside(root: Path, *argv: str) -> None:
    """Run a command in a root directory, with this machine's network. Nothing of it stays behind."""
    for name in ("resolv.conf", "hosts"):
        (root / "etc" / name).unlink(missing_ok=True)
        shutil.copy(f"/etc/{name}", root / "etc")
    proxies = [f"{name}={value}" for name, value in os.environ.items() if name.endswith("_proxy")]
    clean = ["PATH=/usr/sbin:/usr/bin:/sbin:/bin", "LANG=C.UTF-8", "DEBIAN_FRONTEND=noninteractive"]
    enter = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", f"--root={root}"]
    _run([*enter, "env", "-i", *clean, *proxies, *argv], root.parent)


def _run(argv: Sequence[str], log_directory: Path) -> str:
    """Run a long command, which ends if this program is killed, and return its output."""
    log = log_directory / f"{threading.get_native_id()}.log"
    with log.open("w+", encoding="utf-8", errors="replace") as file:
        try:
            status = subprocess.run(
                ["setpriv", "--pdeathsig", "KILL", *argv],
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                timeout=_STEP_TIMEOUT_S,
                check=False,
            ).returncode
        except subprocess.TimeoutExpired:
            raise LabError(f"cannot run '{' '.join(argv)}': it does not end; see '{log}'") from None
        file.seek(0)
        output = file.read()
    if status != 0:
        raise LabError(f"cannot run '{' '.join(argv)}': exit code {status}; '{log}' ends:\n{output[-1500:]}")
    log.unlink()
    return output


def _output(argv: Sequence[str]) -> str:
    done = subprocess.run(argv, capture_output=True, text=True, timeout=60, check=False)
    if done.returncode != 0:
        raise LabError(f"cannot run '{' '.join(argv)}': {done.stderr.strip()}")
    return done.stdout


@contextmanager
def _staging_directory(final: Path) -> Iterator[Path]:
    """Yield an empty directory that gets its final name only when it is complete."""
    staging = final.with_name(_STAGING)
    _remove_staging(final.parent)
    staging.mkdir(mode=0o755)
    yield staging
    staging.rename(final)


def _remove_staging(home: Path) -> None:
    _run(["rm", "-rf", "--one-file-system", str(home / _STAGING)], home)


@contextmanager
def _locked(path: Path) -> Iterator[None]:
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("a") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def _cache_directory() -> Path:
    """The directory that packaging/in_debian uses, too."""
    return Path(os.environ.get("CTDBPY_DEBIANS", "/var/cache/ctdbpy-debians")).resolve()


def _machine_suite() -> str:
    return platform.freedesktop_os_release().get("VERSION_CODENAME", "")


def _log(text: str) -> None:
    print(f"lab: {text}", file=sys.stderr, flush=True)
