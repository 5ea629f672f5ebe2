# SPDX-License-Identifier: GPL-3.0-or-later
"""A virtual machine with Debian's own kernel beside a client host of a lab, for clients that live in the
kernel.

The machine's kernel may lack NFS and SMB clients, and all lab hosts share it. A guest has its own kernel. It
needs no hardware support, and boots in some 15 s.
"""

from __future__ import annotations

import base64
import socket
import subprocess
from pathlib import Path
from typing import IO, Final

from ctdbpy.lab import HostProcess, Lab

_ROOT: Final = Path(__file__).resolve().parents[2]
_KERNEL: Final = _ROOT / ".dev" / "guest"
_BOOT_LIMIT_S: Final = 300.0
_BUILD_LIMIT_S: Final = 300.0
_NETWORK: Final = """
ip link add br0 type bridge && ip link set br0 up && ip addr flush dev pub0 && ip link set pub0 master br0 &&
ip addr add {address}/24 dev br0 && ip tuntap add dev tap0 mode tap && ip link set tap0 master br0 up
"""


class Guest:
    """A machine on the public network that sees the files of the lab host where it runs."""

    def __init__(self, lab: Lab, host: str, address: str, *, disk: str = "") -> None:
        """Boot the guest. Raises LabError, or AssertionError with the console's output.

        disk: A file of the lab host that the guest has as /dev/vda. Several guests may share it.
        """
        self._disk = disk
        subprocess.run(
            [str(Path(__file__).with_name("guest_kernel.sh")), str(_KERNEL)],
            check=True,
            timeout=_BUILD_LIMIT_S,
        )
        self.address = address
        lab.run(host, ["sh", "-c", _NETWORK.format(address=lab.address(host))], timeout_s=_BOOT_LIMIT_S)
        self._console = lab.path(host, "/var/log/guest.log")
        ours, theirs = socket.socketpair()
        with open(theirs.detach(), "r+b", buffering=0) as line, self._console.open("ab") as log:
            streams: tuple[IO[bytes], IO[bytes], IO[bytes]] = (line, line, log)
            self._process: HostProcess = lab.connect(host, self._command(), streams)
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

    def _command(self) -> list[str]:
        name = f"guest{self.address.rpartition('.')[2]}"
        # With random addresses, qemu would translate each library again for each process.
        words = f"console=ttyS0 panic=-1 norandmaps guest.address={self.address}/24 guest.name={name}"
        card = "52:54:00:00:00:" + format(int(self.address.rpartition(".")[2]), "02x")
        return [
            # The guest always uses processor time, on a machine that the nodes need, too.
            *("nice", "-n", "19", "qemu-system-x86_64"),
            *("-accel", "tcg", "-cpu", "qemu64", "-m", "512"),
            *("-nodefaults", "-display", "none", "-no-reboot"),
            *("-kernel", str(_KERNEL / "vmlinuz"), "-initrd", str(_KERNEL / "initrd"), "-append", words),
            *("-serial", "file:/var/log/guest.log", "-serial", "stdio", "-device", "virtio-rng-pci"),
            "-virtfs",
            "local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap",
            *self._drive(),
            *("-netdev", "tap,id=net,ifname=tap0,script=no,downscript=no"),
            *("-device", f"virtio-net-pci,netdev=net,mac={card}"),
        ]

    def _drive(self) -> list[str]:
        if not self._disk:
            return []
        shared = f"file={self._disk},format=raw,if=virtio,cache=none,aio=threads,file.locking=off"
        return ["-drive", shared]

    def _hear(self) -> tuple[int, str]:
        try:
            line = self._lines.readline()
        except TimeoutError:
            line = b""
        assert line, f"the guest says nothing; its console:\n{self.console()}"
        status, _, said = line.decode().partition(" ")
        return int(status), base64.b64decode(said).decode(errors="replace").rstrip("\n")


def _quoted(text: str) -> str:
    return "'" + text.replace("'", "'\\''") + "'"
