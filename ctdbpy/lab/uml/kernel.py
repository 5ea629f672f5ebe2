# SPDX-License-Identifier: GPL-3.0-or-later
"""Puts a user-mode Linux kernel from Debian below this tree. Nothing is installed on the machine."""

from __future__ import annotations

import fcntl
import os
import platform
import shutil
import sys
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Final

from ctdbpy.errors import LabError, ProgramError
from ctdbpy.lab.namespaces import guest
from ctdbpy.programs import run_program

#: Both are relative to the directory that `prepare` returns. Debian's build runs only in that directory.
PROGRAM: Final = guest.PROGRAM
LIBRARIES: Final = "usr/lib/x86_64-linux-gnu"

_HOME: Final = Path(__file__).resolve().parents[3] / ".dev/uml"
#: The kernel of Debian 13 lacks the fast mode `seccomp`, and cannot start a process on a CPU with AMX.
_SUITE: Final = "forky"
_KEYRING: Final = "/usr/share/keyrings/debian-archive-keyring.gpg"
_LOADER: Final = "ld-linux-x86-64.so.2"
_TIMEOUT_S: Final = 3600.0
#: All that the kernel of a node has. The NFS server is a module, as it is in the distributions.
#: Without NFSD_V4 it would ignore an export's `sec`, also for NFSv3.
_NODE_OPTIONS: Final = """
    64BIT CC_OPTIMIZE_FOR_SIZE MODULES BINFMT_ELF BINFMT_SCRIPT HIGH_RES_TIMERS NO_HZ_IDLE SYSVIPC
    HOSTFS SSL NULL_CHAN STDERR_CONSOLE UML_NET_VECTOR NETDEVICES
    CGROUPS UTS_NS IPC_NS PID_NS NET_NS SECCOMP DEVTMPFS TMPFS TMPFS_XATTR TMPFS_POSIX_ACL INOTIFY_USER
    BLK_DEV BLK_DEV_UBD EXT4_FS EXT4_FS_POSIX_ACL FUSE_FS STACKTRACE DEBUG_FS
    OVERLAY_FS=m NETWORK_FILESYSTEMS CEPH_FS CEPH_FS_POSIX_ACL NFSD=m NFSD_V4
    RPCSEC_GSS_KRB5=m RPCSEC_GSS_KRB5_ENCTYPES_AES_SHA1
    CRYPTO CRYPTO_AES CRYPTO_CBC CRYPTO_CTS CRYPTO_HMAC CRYPTO_SHA1
    CONFIGFS_FS DLM GFS2_FS GFS2_FS_LOCKING_DLM OCFS2_FS OCFS2_FS_USERSPACE_CLUSTER
    NET UNIX UNIX_DIAG PACKET INET IPV6 INET_DIAG INET_DIAG_DESTROY
    IP_ADVANCED_ROUTER IP_MULTIPLE_TABLES IPV6_MULTIPLE_TABLES
    NETFILTER NETFILTER_ADVANCED NF_CONNTRACK NF_CONNTRACK_MARK NF_CT_NETLINK NF_NAT
    NF_TABLES NF_TABLES_INET NF_TABLES_ARP NFT_CT NFT_NAT NFT_REJECT NFT_NUMGEN
"""


def prepare() -> Path:
    """Return a directory with Debian's own build, its modules and its C library. Raises `LabError`."""
    return _prepare(_SUITE, "downloading user-mode-linux", _unpack)


def prepare_for_nodes() -> Path:
    """The same with a build of Debian's source. Nodes need nftables for IP, which Debian's build lacks."""
    digest = zlib.crc32(_NODE_OPTIONS.encode())
    return _prepare(f"node-{digest:x}", "building user-mode Linux, in about ten minutes,", _build)


def _prepare(name: str, what: str, make: Callable[[Path], None]) -> Path:
    if platform.machine() != "x86_64":
        raise LabError(f"cannot run user-mode-linux on {platform.machine()}: it needs x86_64")
    root, staging = _HOME / name, _HOME / "draft"
    _HOME.mkdir(parents=True, exist_ok=True)
    with (_HOME / "lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not root.exists():
            print(f"lab: {what} to {root} (once)", file=sys.stderr, flush=True)
            shutil.rmtree(staging, ignore_errors=True)
            make(staging)
            (staging / "root").rename(root)
            shutil.rmtree(staging)
    return root


def _unpack(staging: Path) -> None:
    for package in _download(staging, "user-mode-linux", "libc6"):
        _run("dpkg-deb", "--extract", str(package), str(staging / "root"))
    _use_own_loader(staging / "root")


def _build(staging: Path) -> None:
    root, source = staging / "root", staging / "source"
    package = max(_download(staging, "?name(^linux-source-[0-9])"))
    _run("dpkg-deb", "--extract", str(package), str(source))
    (archive,) = source.glob("usr/src/linux-source-*.tar.xz")
    # Graphics drivers are half of the source.
    _run("tar", "-xf", str(archive), "-C", str(source), "--strip-components=1", "--exclude=*/gpu/*.[ch]")
    options = (f"CONFIG_{each}{'' if '=' in each else '=y'}\n" for each in _NODE_OPTIONS.split())
    (source / "node.config").write_text("".join(options), "ascii")
    make = ("make", "-s", "-C", str(source), f"-j{os.cpu_count()}", "ARCH=um")
    _run(*make, "KCONFIG_ALLCONFIG=node.config", "allnoconfig")
    _run(*make, "linux", "modules")
    _run(*make, f"INSTALL_MOD_PATH={staging}", "modules_install")
    os.renames(staging / "lib/modules", root / "usr/lib/uml/modules")
    os.renames(source / "linux", root / PROGRAM)


def _download(directory: Path, *packages: str) -> list[Path]:
    """Download from the machine's mirror, with package lists of our own."""
    release = platform.freedesktop_os_release().get("VERSION_CODENAME", "")
    query = ("--no-release-info", "--format", "$(REPO_URI)", f"Release: {release}", "Component: main")
    mirrors = _run("apt-get", "indextargets", *query).split()
    if not mirrors:
        raise LabError(f"cannot download user-mode-linux: apt has no source for Debian '{release}'")
    mirror = next((each for each in mirrors if each.endswith("/debian/")), mirrors[0])
    (directory / "lists/partial").mkdir(parents=True)
    (directory / "sources.list").write_text(f"deb [signed-by={_KEYRING}] {mirror} {_SUITE} main\n", "utf-8")
    options = {
        "Dir::Etc::SourceList": directory / "sources.list",
        "Dir::Etc::SourceParts": "-",
        "Dir::State::Lists": directory / "lists",
        "Dir::State::Status": "/dev/null",
        "Dir::Cache": directory,
        "Acquire::Languages": "none",
        "APT::Default-Release": _SUITE,
    }
    apt = [
        "env",
        f"--chdir={directory}",
        "apt-get",
        *(f"-o{name}={value}" for name, value in options.items()),
    ]
    _run(*apt, "update", "--error-on=any")
    _run(*apt, "download", *packages)
    return list(directory.glob("*.deb"))


def _use_own_loader(root: Path) -> None:
    """The kernel needs a newer C library than Debian 12 has, and so the dynamic loader of that library.

    The loader cannot be called by hand, because the kernel expects its heap right behind its own code.
    """
    usual = f"/lib64/{_LOADER}".encode()
    own = f"./{_LOADER}".encode().ljust(len(usual), b"\0")
    (root / PROGRAM).write_bytes((root / PROGRAM).read_bytes().replace(usual, own, 1))
    (root / _LOADER).symlink_to(f"{LIBRARIES}/{_LOADER}")


def _run(*argv: str) -> str:
    try:
        return run_program(argv, timeout_s=_TIMEOUT_S, check=True).output
    except ProgramError as error:
        raise LabError(f"cannot prepare user-mode-linux: {error}") from None
