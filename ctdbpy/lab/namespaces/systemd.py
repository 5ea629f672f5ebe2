# SPDX-License-Identifier: GPL-3.0-or-later
"""Lets a node of a lab boot systemd, with the journal, D-Bus, and systemd-networkd at its defaults.

No other unit is enabled. A node that shares the machine's kernel is a container: it has its own /dev and
cgroup, and of the kernel's settings it can change only those of its network.

Source: https://systemd.io/CONTAINER_INTERFACE.
"""

from __future__ import annotations

import os
import shutil
import uuid
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NoReturn

from ctdbpy.lab.namespaces import cgroups, guest, kernel
from ctdbpy.lab.namespaces.state_dirs import BOOT_SCRIPT

UNITS: Final = "/etc/systemd/system"
COMMAND: Final = ("/lib/systemd/systemd", "--unit=multi-user.target", "--show-status=no")

_RUN_MEGABYTES: Final = 64
_DEVICES: Final = ("null", "zero", "full", "random", "urandom", "tty", "fuse")
_DEVICE_LINKS: Final = {"fd": "/proc/self/fd", "stdin": "fd/0", "stdout": "fd/1", "stderr": "fd/2"}
#: The other units that a distribution starts at each boot look after hardware, or cost time.
_KEPT_UNITS: Final = (
    *("dbus.service", "dbus.socket", "systemd-tmpfiles-setup.service", "systemd-journal-flush.service"),
    *("systemd-journald.service", "systemd-journald.socket", "systemd-journald-dev-log.socket"),
    "systemd-user-sessions.service",
)
_BOOT_TARGETS: Final = ("sysinit", "local-fs", "sockets", "timers", "multi-user")
_BOOT_UNIT: Final = f"""\
[Unit]
ConditionPathExists={BOOT_SCRIPT}
Wants=remote-fs.target
Before=remote-fs.target
After=systemd-networkd.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh {BOOT_SCRIPT}
"""
_AGENT_UNIT: Final = f"[Service]\nExecStart=python3 -IS {guest.AGENT} serve\nKillMode=process\n"
#: If networkd can write to /sys, it waits for udev, which no node has.
_WITHOUT_UDEV: Final = "[Service]\nBindReadOnlyPaths=/sys\n"


def install(disk: Path, image: Path, addresses: Mapping[str, str], *, is_guest: bool) -> None:
    """Configure systemd on a new node's disk. `addresses`: by interface, with the prefix length."""
    etc = disk / "etc"
    for directory in (etc / "systemd/network", *etc.glob("rc?.d")):
        shutil.rmtree(directory, ignore_errors=True)
    _write(etc / "machine-id", f"{uuid.uuid4().hex}\n")
    _write(etc / "fstab", "")
    (disk / "var/log/journal").mkdir()
    for interface, address in addresses.items():
        text = f"[Match]\nName={interface}\n[Network]\nAddress={address}\n"
        _write(etc / f"systemd/network/{interface}.network", text)

    units = disk / UNITS[1:]
    _write(units / "lab-boot.service", _BOOT_UNIT)
    wanted = ["systemd-networkd.service", "lab-boot.service"]
    if is_guest:
        _write(units / "lab-agent.service", _AGENT_UNIT)
        _write(units / "systemd-networkd.service.d/lab.conf", _WITHOUT_UDEV)
        wanted.append("lab-agent.service")
    _write(units / "multi-user.target.d/lab.conf", f"[Unit]\nWants={' '.join(wanted)}\n")

    started = {"systemd-remount-fs.service", "modprobe@.service"}
    for target in _BOOT_TARGETS:
        started.update(each.name for each in image.glob(f"lib/systemd/system/{target}.target.wants/*"))
    for name in started.difference(_KEPT_UNITS):
        (units / name).symlink_to(os.devnull)


def mount_devices(root: str) -> None:
    """Give a container a /dev without the machine's disks, console and watchdog."""
    kernel.mount("tmpfs", f"{root}/dev", "tmpfs", kernel.MS_NOSUID, "mode=755")
    for name in _DEVICES:
        if os.path.exists(f"/dev/{name}"):
            device = os.stat(f"/dev/{name}")
            os.mknod(f"{root}/dev/{name}", device.st_mode, device.st_rdev)
            os.chmod(f"{root}/dev/{name}", 0o666)
    for name, target in {**_DEVICE_LINKS, "ptmx": "pts/ptmx"}.items():
        os.symlink(target, f"{root}/dev/{name}")
    for name in ("shm", "pts"):
        os.mkdir(f"{root}/dev/{name}")
    kernel.mount("devpts", f"{root}/dev/pts", "devpts", options="newinstance,ptmxmode=666")


def confine(root: str, cgroup: Path) -> None:
    """Give a container its cgroup and its /run, and protect the settings of the machine's kernel from it."""
    cgroups.enter_new(cgroup)
    kernel.unshare(kernel.CLONE_NEWCGROUP)
    for tree in ("sys", "proc/sys"):
        kernel.bind(f"{root}/{tree}", f"{root}/{tree}", read_only=True)
    kernel.bind("/proc/sys/net", f"{root}/proc/sys/net")
    kernel.mount("cgroup2", f"{root}/sys/fs/cgroup", "cgroup2")
    kernel.mount("tmpfs", f"{root}/run", "tmpfs", kernel.MS_NOSUID, f"mode=755,size={_RUN_MEGABYTES}m")


def become_init() -> NoReturn:
    """Replace process 1 of a container by systemd."""
    # Units with a mount namespace of their own have to see later mounts and unmounts.
    kernel.mount("none", "/", flags=kernel.MS_REC | kernel.MS_SHARED)
    argv = ["setpriv", "--bounding-set=-sys_module,-sys_time,-sys_rawio,-syslog,-audit_read,-audit_control"]
    os.execvpe(argv[0], [*argv, *COMMAND], {"container": "lab"})


def _write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.unlink(missing_ok=True)  # It may be a link to a file of the machine.
    path.write_text(text, encoding="ascii")
