# SPDX-License-Identifier: GPL-3.0-or-later
"""A machine with a Linux kernel of its own, which runs as a process of a lab's host."""

from __future__ import annotations

import shlex
import shutil
import socket
from pathlib import Path
from typing import Final

from ctdbpy.errors import LabError
from ctdbpy.lab.lab import Lab
from ctdbpy.lab.uml import kernel

_BOOT_TIMEOUT_S: Final = 180.0
#: How much longer than its command's timeout the guest may take to answer.
_ANSWER_TIMEOUT_S: Final = 30.0
_CONSOLE_TAIL_CHARS: Final = 4000

#: Runs on the lab host, which keeps its address on a bridge. Standard input becomes the guest's serial line.
_START: Final = """
exec 3<&0 </dev/null 4>/run/br-pub0.lock
flock 4
if ! test -e /sys/class/net/br-pub0; then
    ip link add br-pub0 address $(cat /sys/class/net/pub0/address) up type bridge
    ip address flush dev pub0; ip link set pub0 master br-pub0; ip address add {host_address}/24 dev br-pub0
fi
exec 4>&-
ip tuntap add tap$$ mode tap; ip link set tap$$ master br-pub0 up
cd {root}
exec setarch -R env TMPDIR=/dev/shm LD_LIBRARY_PATH={libraries} {program} mem=512M seccomp=on \
    con=null con0=null,fd:1 ssl=null ssl0=fd:3 rootfstype=hostfs init={init} printk.time=1 \
    vec0:transport=tap,ifname=tap$$,gro=1,mac={mac}
"""
#: Process 1. The guest's root is that of the lab host, below a layer in memory. The serial line has
#: small buffers, so it only carries each command's timeout and exit status. The rest passes through files.
_INIT: Final = """#!/bin/bash -e
export PATH=/usr/sbin:/usr/bin:/sbin:/bin LANG=C.UTF-8
mount -t proc proc /proc; mount -t tmpfs tmpfs /run; cd /run; mkdir host writable upper work new
insmod {root}/usr/lib/uml/modules/*/kernel/fs/overlayfs/overlay.ko*
mount -t hostfs -o ro none host
mount -t overlay -o lowerdir=host,upperdir=upper,workdir=work overlay new
cd new; mkdir -p old lib/modules; ln -s {root}/usr/lib/uml/modules/* lib/modules
mount -t hostfs none ../writable; mount --bind ../writable{logs} var/log
mount -t proc proc proc; mount -t sysfs sys sys; mount -t devtmpfs dev dev
mount -t tmpfs tmpfs run; mount -t tmpfs tmpfs mnt; mount -t tmpfs tmpfs var/lib/nfs
mkdir run/rpcbind var/lib/nfs/sm var/lib/nfs/sm.bak
pivot_root . old; cd /
: >/etc/resolv.conf
echo {name} >/proc/sys/kernel/hostname
ip link set lo up; ip link set vec0 name eth0; ip link set eth0 up; ip address add {address}/24 dev eth0
exec </dev/ttyS0 >/dev/ttyS0
stty raw -echo
set +e
echo 0
while read -r seconds; do
    timeout --verbose -s KILL "$seconds" bash -c "$(</var/log/.command)" </dev/null >/run/output 2>&1
    status=$?
    mv /run/output /var/log/.output
    echo $status
done
"""


class UmlGuest:
    """A Linux machine on the public network, with the programs of its lab host. A host can run several.

    `logs` is the guest's /var/log as seen from outside. It also has the kernel's messages, in `console`.
    """

    def __init__(self, lab: Lab, host: str, address: str) -> None:
        """Boot the guest, whose interface eth0 gets this IPv4 address. Raises `LabError`."""
        root = shlex.quote(str(kernel.prepare()))
        if lab.run(
            host, ["sh", "-c", f"test -d {root}"], timeout_s=_ANSWER_TIMEOUT_S, check=False
        ).returncode:
            root = "/var/tmp/uml"  # A host that runs an image does not see this machine's files.
            if not lab.path(host, root).exists():
                shutil.copytree(kernel.prepare(), lab.path(host, root), symlinks=True)
        self.address = address
        self.name = f"guest{address.rpartition('.')[2]}"
        logs, init = f"/var/log/{self.name}", f"/tmp/{self.name}.init"
        self.logs: Path = lab.path(host, logs)
        self.logs.mkdir(exist_ok=True)
        lab.path(host, init).write_text(
            _INIT.format(root=root, logs=logs, name=self.name, address=address), "utf-8"
        )
        lab.path(host, init).chmod(0o755)
        start = _START.format(
            host_address=lab.address(host),
            root=root,
            libraries=kernel.LIBRARIES,
            program=kernel.PROGRAM,
            init=init,
            mac=f"52:54:{socket.inet_aton(address).hex(':')}",
        )
        self._line, theirs = socket.socketpair()
        self._answers = self._line.makefile("rb")
        with open(theirs.detach(), "r+b", buffering=0) as line, (self.logs / "console").open("wb") as console:
            self._process = lab.connect(host, ["sh", "-ec", start], (line, console, console))
        try:
            self._read_status(_BOOT_TIMEOUT_S)
        except BaseException:
            self.close()
            raise

    def run(self, command: str, *, timeout_s: float, check: bool = True) -> str:
        """Return the output of a bash command, which is killed after the timeout. One runs at a time.

        Raises `LabError` if the guest does not answer, or if the command fails and `check` is set.
        """
        (self.logs / ".command").write_text(command, "utf-8")
        try:
            self._line.sendall(b"%f\n" % timeout_s)
        except OSError as error:
            raise LabError(f"cannot reach '{self.name}': {error}; its console:\n{self.console()}") from None
        status = self._read_status(timeout_s + _ANSWER_TIMEOUT_S)
        output = (self.logs / ".output").read_text("utf-8", "replace").rstrip("\n")
        if check and status != 0:
            raise LabError(f"cannot run '{command}' on '{self.name}': exit code {status}; output:\n{output}")
        return output

    def start(self, command: str, log: str) -> None:
        """Start a command in the background. Its output goes to the file `log` in `logs`."""
        self.run(
            f": >/var/log/{log}; setsid -f bash -c {shlex.quote(command)} >>/var/log/{log} 2>&1",
            timeout_s=_ANSWER_TIMEOUT_S,
        )

    def console(self) -> str:
        """Return the last messages of the guest's kernel."""
        return (self.logs / "console").read_text("utf-8", "replace")[-_CONSOLE_TAIL_CHARS:]

    def close(self) -> None:
        """Power the guest off. Its servers get no packet."""
        self._process.close()
        self._answers.close()
        self._line.close()

    def _read_status(self, timeout_s: float) -> int:
        self._line.settimeout(timeout_s)
        try:
            line = self._answers.readline()
        except OSError:
            line = b""
        if not line:
            raise LabError(f"cannot reach '{self.name}': it does not answer; its console:\n{self.console()}")
        return int(line)
