# SPDX-License-Identifier: GPL-3.0-or-later
"""A machine with a Linux kernel of its own, which runs as a process of a lab's host."""

from __future__ import annotations

import shlex
import shutil
import socket
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.errors import LabError
from ctdbpy.lab.lab import Lab
from ctdbpy.lab.uml import kernel

_BOOT_TIMEOUT_S: Final = 180.0
#: How much longer than its command's timeout the guest may take to answer.
_ANSWER_TIMEOUT_S: Final = 30.0
_CONSOLE_TAIL_CHARS: Final = 4000

#: Puts a tap device beside an interface of the lab host, whose address is removed.
_BRIDGE: Final = """
if ! test -e /sys/class/net/br-{0}; then
    ip link add br-{0} address $(cat /sys/class/net/{0}/address) up type bridge
    ip address flush dev {0}; ip link set {0} master br-{0}
fi
ip tuntap add {0}-$$ mode tap; ip link set {0}-$$ master br-{0} up
"""
#: The scheduler may treat each session as one group. A container may forbid both.
_PRIORITY: Final = """
echo -10 >/proc/self/autogroup || :
renice --priority -10 $$ || :
"""
#: Runs on the lab host. Standard input becomes the guest's serial line.
_START: Final = """
exec 3<&0 </dev/null 4>/run/bridges.lock
flock 4
{on_host}
exec 4>&-
cd {root}
exec setarch -R env TMPDIR=/dev/shm LD_LIBRARY_PATH={libraries} {program} mem={memory} seccomp=on \
    con=null con0=null,fd:1 ssl=null ssl0=fd:3 rootfstype=hostfs init={init} printk.time=1 {cards}
"""
#: Process 1. The guest's root is a directory of the lab host, below a layer in memory.
_INIT: Final = """#!/bin/bash -e
export PATH=/usr/sbin:/usr/bin:/sbin:/bin LANG=C.UTF-8
mount -t proc proc /proc; mount -t tmpfs tmpfs /run; cd /run; mkdir host writable upper work new
insmod {root}/usr/lib/uml/modules/*/kernel/fs/overlayfs/overlay.ko*
mount -t hostfs -o ro none host
mount -t overlay -o lowerdir=host{image},upperdir=upper,workdir=work overlay new
cd new; mkdir -p old lib/modules
mount -t hostfs none ../writable; mount --bind ../writable{logs} var/log
mount -t proc proc proc; mount -t sysfs sys sys; mount -t devtmpfs dev dev
mount -t tmpfs tmpfs run; mount -t tmpfs tmpfs mnt; mount -t tmpfs tmpfs var/lib/nfs
mkdir run/rpcbind var/lib/nfs/sm var/lib/nfs/sm.bak
{mounts}
pivot_root . old; cd /; ln -s /old{root}/usr/lib/uml/modules/* lib/modules
: >/etc/resolv.conf
echo {name} >/proc/sys/kernel/hostname
ip link set lo up
{finish}
"""
#: The serial line has small buffers, so it only carries each command's timeout and exit status. The rest
#: passes through files.
_AGENT: Final = """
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
_CARD: Final = "ip link set vec{0} name {1}; ip link set {1} up; ip address add {2}/24 dev {1}\n"
#: What a node keeps through a power loss.
_DISK: Final = "/var/local/guest"
_NODE_MOUNTS: Final = f"""
disk=../writable{_DISK}
cp -a $disk/etc .
# On the disk all new files would belong to root, and rpc.statd could not open its own.
cp -a ../host{{image}}/var/lib/nfs var/lib
mkdir -p $disk/ctdb var/lib/ctdb var/log/ctdb
mount --bind $disk/ctdb var/lib/ctdb
mount --bind ../writable/var/log/ctdb var/log/ctdb
"""
_BOOT_SYSTEMD: Final = f"""
# These would take most of the boot's time.
rm -rf /lib/systemd/system/sysinit.target.wants /lib/systemd/system-generators /etc/hostname
echo {shlex.quote(_AGENT)} >/agent
printf '[Service]\\nExecStart=/bin/bash /agent\\n' >/etc/systemd/system/agent.service
exec /lib/systemd/systemd --unit=agent.service --show-status=no
"""


@dataclass(frozen=True, slots=True)
class _Machine:
    """cards: by interface of the lab host, the guest's interface and its address.

    on_host, mounts, finish: lines of shell for the lab host, for the guest's new root, and to run `_AGENT`.
    """

    name: str
    kernel: Path
    cards: Mapping[str, tuple[str, str]]
    image: str = ""
    memory: str = "512M"
    on_host: str = ""
    mounts: str = ""
    finish: str = _AGENT


class UmlGuest:
    """A Linux machine on the public network, with the programs of its lab host. A host can run several.

    `logs` is the guest's /var/log as seen from outside. It also has the kernel's messages, in `console`.
    """

    def __init__(
        self, lab: Lab, host: str, address: str, *, priority: bool = False, cpu: int | None = None
    ) -> None:
        """Boot the guest, whose interface eth0 gets this IPv4 address. Raises `LabError`.

        priority: for a guest that runs a whole node. Without it, all its programs together get the share of
        the CPU that a single program of another host gets.
        cpu: all its processes stay on this CPU of the machine. Its programs then start about five times as
        fast, because each system call wakes another process.
        """
        machine = self._describe(lab, host, address)
        on_host = "".join(map(_BRIDGE.format, machine.cards)) + machine.on_host + _PRIORITY * priority
        if cpu is not None:
            on_host += f"\ntaskset --cpu-list --pid {cpu} $$"
        root = shlex.quote(str(machine.kernel))
        if lab.run(
            host, ["sh", "-c", f"test -d {root}"], timeout_s=_ANSWER_TIMEOUT_S, check=False
        ).returncode:
            root = "/var/tmp/uml"  # A host that runs an image does not see this machine's files.
            if not lab.path(host, root).exists():
                shutil.copytree(machine.kernel, lab.path(host, root), symlinks=True)
        self.address = address
        self.name = machine.name
        logs, init = f"/var/log/{self.name}", f"/tmp/{self.name}.init"
        self.logs: Path = lab.path(host, logs)
        self.logs.mkdir(exist_ok=True)
        cards = "".join(_CARD.format(number, *each) for number, each in enumerate(machine.cards.values()))
        parts = {"image": machine.image, "mounts": machine.mounts, "finish": cards + machine.finish}
        lab.path(host, init).write_text(_INIT.format(root=root, logs=logs, name=self.name, **parts), "utf-8")
        lab.path(host, init).chmod(0o755)
        start = _START.format(
            on_host=on_host,
            root=root,
            libraries=kernel.LIBRARIES,
            program=kernel.PROGRAM,
            memory=machine.memory,
            init=init,
            cards=" ".join(
                f"vec{number}:transport=tap,ifname={side}-$$,gro=1,mac=52:54:{socket.inet_aton(own).hex(':')}"
                for number, (side, (_, own)) in enumerate(machine.cards.items())
            ),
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

    def _describe(self, lab: Lab, host: str, address: str) -> _Machine:
        name, cards = f"guest{address.rpartition('.')[2]}", {"pub0": ("eth0", address)}
        return _Machine(
            name, kernel.prepare(), cards, on_host=f"ip address replace {lab.address(host)}/24 dev br-pub0"
        )

    def _read_status(self, timeout_s: float) -> int:
        self._line.settimeout(timeout_s)
        try:
            line = self._answers.readline()
        except OSError:
            line = b""
        if not line:
            raise LabError(f"cannot reach '{self.name}': it does not answer; its console:\n{self.console()}")
        return int(line)


class NodeGuest(UmlGuest):
    """A machine with systemd that takes the place of a lab's node, with its name and both addresses."""

    def __init__(self, lab: Lab, host: str, image: Path) -> None:
        """Boot from an image. The directory `etc` of `files(lab, host)` is put on top of it."""
        self._image = shlex.quote(str(image))
        super().__init__(lab, host, lab.address(host))

    @staticmethod
    def files(lab: Lab, host: str) -> Path:
        return lab.path(host, _DISK)

    def _describe(self, lab: Lab, host: str, address: str) -> _Machine:
        cards = {"priv0": ("priv0", lab.address(host, "private")), "pub0": ("pub0", address)}
        mounts = _NODE_MOUNTS.format(image=self._image)
        return _Machine(
            host, kernel.prepare_for_nodes(), cards, self._image, "1G", mounts=mounts, finish=_BOOT_SYSTEMD
        )
