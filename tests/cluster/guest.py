# SPDX-License-Identifier: GPL-3.0-or-later
"""Virtual machines with Debian's own kernel in a lab, for clients and servers that live in the kernel.

The machine's kernel may lack NFS and SMB clients, and all lab hosts share it. A guest has its own kernel. It
needs no hardware support, and boots in some 15 s.
"""

from __future__ import annotations

import base64
import socket
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import IO, Final

from ctdbpy.lab import HostProcess, Lab

_ROOT: Final = Path(__file__).resolve().parents[2]
KERNEL: Final = _ROOT / ".dev" / "guest"
_BOOT_LIMIT_S: Final = 300.0
_BUILD_LIMIT_S: Final = 300.0
#: Puts a tap device for the guest beside an interface of the lab host, which loses its address.
_BRIDGE: Final = """
ip link add br-{0} type bridge; ip link set br-{0} up; ip addr flush dev {0}; ip link set {0} master br-{0}
ip tuntap add dev tap-{0} mode tap; ip link set tap-{0} master br-{0} up
"""


class Guest:
    """A machine on the public network that sees the files of the lab host where it runs."""

    def __init__(self, lab: Lab, host: str, address: str, *, disk: str = "") -> None:
        """Boot the guest. Raises LabError, or AssertionError with the console's output.

        disk: A file of the lab host that the guest has as /dev/vda. Several guests may share it.
        """
        self._disk = disk
        subprocess.run(
            [str(Path(__file__).with_name("guest_kernel.sh")), str(KERNEL)],
            check=True,
            timeout=_BUILD_LIMIT_S,
        )
        self.address = address
        command = self._command(*self._prepare(lab, host))
        self._console = lab.path(host, "/var/log/guest.log")
        ours, theirs = socket.socketpair()
        with open(theirs.detach(), "r+b", buffering=0) as line, self._console.open("ab") as log:
            streams: tuple[IO[bytes], IO[bytes], IO[bytes]] = (line, line, log)
            self._process: HostProcess = lab.connect(host, command, streams)
        self._ours = ours
        self._lines = ours.makefile("rb")
        ours.settimeout(_BOOT_LIMIT_S)
        assert self._hear() == (0, "ready")

    def run(self, command: str, *, timeout_s: float, check: bool = True) -> str:
        """The output of a bash command. With `check`, the command has to succeed."""
        self._ours.settimeout(timeout_s)
        self._ours.sendall(base64.b64encode(command.encode()) + b"\n")
        status, said = self._hear()
        assert status == 0 or not check, f"exit status {status} of '{command}': {said}\n{self.console()}"
        return said

    def start(self, command: str, log: str) -> None:
        """Start a command in the background that writes to a file in the guest's /tmp."""
        self.run(f"setsid bash -c {_quoted(command)} </dev/null >/tmp/{log} 2>&1 &", timeout_s=30)

    def console(self) -> str:
        """The output of the guest's kernel."""
        return self._console.read_text(encoding="utf-8", errors="replace")[-4000:]

    @property
    def is_running(self) -> bool:
        """False if the guest has been reset or switched off: it does not boot again."""
        return self._process.poll() is None

    def close(self) -> None:
        """Switch the guest off."""
        self._lines.close()
        self._ours.close()
        self._process.close()

    def _command(self, words: str, devices: Sequence[str]) -> list[str]:
        if self._disk:
            shared = f"file={self._disk},format=raw,if=virtio,cache=none,aio=threads,file.locking=off"
            devices = [*devices, "-drive", shared]
        return [
            # The guest always uses CPU time, on a machine that the nodes need, too.
            *("nice", "-n", "19", "qemu-system-x86_64"),
            *("-accel", "tcg", "-cpu", "qemu64", "-nodefaults", "-display", "none", "-no-reboot"),
            *("-kernel", str(KERNEL / "vmlinuz"), "-initrd", str(KERNEL / "initrd")),
            # With random addresses, qemu would translate each library again for each process.
            # On a busy host the kernel would find its timer too slow, and panic.
            "-append",
            f"console=ttyS0 panic=-1 mitigations=off init_on_alloc=0 norandmaps no_timer_check {words}",
            *("-serial", "file:/var/log/guest.log", "-serial", "stdio", "-device", "virtio-rng-pci"),
            *devices,
        ]

    def _prepare(self, lab: Lab, host: str) -> tuple[str, list[str]]:
        """Set the lab host up. Returns the kernel's command line, and qemu's options for the devices."""
        card = _card(lab, host, "pub0", self.address)
        lab.shell(host, f"ip addr add {lab.address(host)}/24 dev br-pub0")
        words = f"guest.address={self.address}/24 guest.name=guest{self.address.rpartition('.')[2]}"
        return words, ["-m", "512", *_share("host", "/"), *card]

    def _hear(self) -> tuple[int, str]:
        try:
            line = self._lines.readline()
        except TimeoutError:
            line = b""
        assert line, f"the guest says nothing; its console:\n{self.console()}"
        status, _, said = line.decode().partition(" ")
        return int(status), base64.b64decode(said).decode(errors="replace").rstrip("\n")


def _share(tag: str, path: str | Path) -> list[str]:
    options = "security_model=none,multidevs=remap,readonly=on"
    return ["-virtfs", f"local,path={path},mount_tag={tag},{options}"]


def _card(lab: Lab, host: str, interface: str, address: str) -> list[str]:
    lab.shell(host, _BRIDGE.format(interface))
    return [
        *("-netdev", f"tap,id={interface},ifname=tap-{interface},script=no,downscript=no"),
        *("-device", f"virtio-net-pci,netdev={interface},mac=52:54:{socket.inet_aton(address).hex(':')}"),
    ]


def _quoted(text: str) -> str:
    return "'" + text.replace("'", "'\\''") + "'"
