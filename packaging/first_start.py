#!/usr/bin/env python3
# SPDX-License-Identifier: GPL-3.0-or-later
"""Part of `./dev deb --prove`: follows docs/start/first-cluster.md word by word, on new hosts.

Usage, as root: packaging/first_start.py PACKAGE.deb [DEBIAN]. DEBIAN is a directory with a Debian on which
the package is installed already; without it, a new one is downloaded. The hosts are booted in containers, on
networks that reach nothing else. Every command of the page runs as it stands there, on a terminal.
"""

from __future__ import annotations

import contextlib
import os
import pty
import re
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

MANUAL = Path(__file__).resolve().parents[1] / "docs/start"
HOSTS = {"n0": 1, "n1": 2, "n2": 3}
NETWORKS = {"eth0": "10.0.0", "eth1": "192.0.2"}
CLIENT = "192.0.2.100/24"
PASSWORD = "secret"
LIMIT_S = 600.0
#: Downloading and installing a Debian takes long on a slow line or a busy machine.
INSTALL_S = 1800.0
#: What the programs ask, and what a reader of the page answers.
ANSWERS = {
    "Password of": PASSWORD,
    "Repeat for confirmation": PASSWORD,
    "continue connecting": "yes",
    "Private address of this host": "",
    "The other nodes": "10.0.0.2 10.0.0.3",
    "Public addresses": "192.0.2.11/24 192.0.2.12/24 192.0.2.13/24",
    "Cluster lock": "/clusterfs/.ctdb/lock",
    "may be paused": "",
    "Go on": "y",
}
_BEGAN_S = time.monotonic()
ENVIRONMENT = [
    "PATH=/usr/sbin:/usr/bin:/sbin:/bin",
    "LANG=C.UTF-8",
    "HOME=/root",
    "DEBIAN_FRONTEND=noninteractive",
]


def say(text: str) -> None:
    print(f"{time.monotonic() - _BEGAN_S:6.1f} s  {text}", flush=True)


def fail(text: str) -> None:
    sys.exit(f"first start: FAILED: {text}")


def blocks() -> list[str]:
    """The commands for the nodes. tests/cluster/test_manual.py has those for CephFS and GlusterFS."""
    text = "".join((MANUAL / page).read_text(encoding="utf-8") for page in ("install.md", "first-cluster.md"))
    text = re.sub(r"### On CephFS.*### On another file system", "", text, flags=re.DOTALL)
    text = text.partition("## Two nodes and an arbiter")[0]
    return re.findall(r"```sh\n# on (?:n0|each node)[^\n]*\n(.*?)```", text, re.DOTALL)


def run(argv: Sequence[str], **options: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run(argv, text=True, capture_output=True, timeout=INSTALL_S, check=False, **options)  # type: ignore[call-overload,no-any-return]


def must(argv: Sequence[str]) -> str:
    """Run a command that has to succeed. Returns its output."""
    done = run(argv, stdin=subprocess.DEVNULL)
    if done.returncode:
        fail(f"{' '.join(argv)}: status {done.returncode}\n{done.stdout[-3000:]}{done.stderr[-3000:]}")
    return str(done.stdout)


def until(what: str, *argv: str, limit_s: float = 120.0) -> None:
    """Repeat a command until it succeeds."""
    end_s = time.monotonic() + limit_s
    while run(argv).returncode:
        if time.monotonic() > end_s:
            fail(f"not within {limit_s:g} s: {what}")
        time.sleep(0.2)


# -- the Debian that all hosts begin with -------------------------------------------------------------


def install(package: Path, base: Path, command: str) -> None:
    """Install the package with the command of the page. Here the machine's network can be used."""
    shutil.copy(package, base / "root")
    shutil.copy("/etc/resolv.conf", base / "etc/resolv.conf")
    inside = ["unshare", "--mount", "--pid", "--fork", "--kill-child", f"--root={base}", "--wd=/root"]
    inside += ["--mount-proc=/proc", "env", "-i", *ENVIRONMENT, "sh", "-c"]
    must([*inside, "apt-get -q update"])
    say(command)
    must([*inside, command.replace("apt-get install", "apt-get -q -y install")])


# -- the hosts ----------------------------------------------------------------------------------------


def control_groups() -> Iterator[Path]:
    """The control groups of this process, in the hierarchies in which systemd keeps its units."""
    lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    own = {controllers: path for _number, controllers, path in lines}
    for line in Path("/proc/self/mounts").read_text().splitlines():
        _source, place, kind, options, *_rest = line.split()
        if kind == "cgroup2":
            yield Path(place + own[""])
        elif kind == "cgroup" and "name=systemd" in options.split(","):
            yield Path(place + own["name=systemd"])


class Host:
    """A booted host."""

    def __init__(self, work: Path, base: Path, name: str) -> None:
        self.name = name
        self._root = work / name / "root"
        for part in ("upper", "scratch", "root"):
            (work / name / part).mkdir(parents=True)
        layers = f"lowerdir={base},upperdir={work}/{name}/upper,workdir={work}/{name}/scratch"
        must(["mount", "-t", "overlay", "overlay", "-o", layers, str(self._root)])
        (self._root / "etc/hostname").write_text(f"{name}\n")
        (self._root / "etc/hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {name}\n")
        (self._root / "etc/machine-id").write_text("")
        for interface, network in NETWORKS.items():
            text = f"[Match]\nName={interface}\n[Network]\nAddress={network}.{HOSTS[name]}/24\n"
            (self._root / f"etc/systemd/network/{interface}.network").write_text(text)
        must(["systemctl", f"--root={self._root}", "enable", "systemd-networkd"])
        argv = ["systemd-nspawn", "--quiet", "--register=no", "--keep-unit", f"--machine={name}"]
        argv += [f"--directory={self._root}", "--capability=all", f"--bind={work}/shared:/clusterfs"]
        argv += [f"--network-veth-extra={name}-{interface}:{interface}" for interface in NETWORKS]
        # In one control group, each host's systemd would wait for the other's processes when it stops a unit.
        self._groups = [each / f"{work.name}-{name}" for each in control_groups()]
        for group in self._groups:
            group.mkdir()
        with (work / f"{name}.log").open("wb") as log:
            self._container = subprocess.Popen(
                [*argv, "--boot", "--console=pipe"],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                preexec_fn=self._enter_groups,
            )
        for interface in NETWORKS:
            until("its cable", "ip", "link", "set", f"{name}-{interface}", "master", f"net-{interface}", "up")
        until("systemd runs", *self.inside("systemctl", "is-active", "ssh"))

    def inside(self, *argv: str) -> list[str]:
        """The command that runs another one on the host."""
        leader = run(["pgrep", "--parent", str(self._container.pid), "--newest"]).stdout.strip() or "0"
        return ["nsenter", f"--target={leader}", "--all", "env", "-i", *ENVIRONMENT, *argv]

    def type(self, line: str) -> str:
        """Type a line on a terminal of the host, and answer what it asks. Returns the screen."""
        say(f"{self.name}# {line}")
        process, terminal = pty.fork()
        if not process:
            argv = self.inside("sh", "-c", f"cd && {line}")
            os.execvp(argv[0], argv)
        screen, seen = "", 0
        end_s = time.monotonic() + LIMIT_S
        while select.select([terminal], [], [], max(0.0, end_s - time.monotonic()))[0]:
            try:
                data = os.read(terminal, 65536)
            except OSError:  # The command has ended.
                break
            screen += data.decode(errors="replace")
            question = screen[seen:].rpartition("\n")[2]
            answer = next((text for words, text in ANSWERS.items() if words in question), None)
            # click writes the last blank after it has turned the echo off, which discards earlier input.
            if answer is not None and question.endswith((": ", "? ")):
                seen = len(screen)
                os.write(terminal, f"{answer}\n".encode())
        else:
            os.kill(process, signal.SIGKILL)
        os.close(terminal)
        if code := os.waitstatus_to_exitcode(os.waitpid(process, 0)[1]):
            fail(f"'{line}' on {self.name} ended with {code}:\n{screen}")
        return screen.replace("\r", "")

    def off(self) -> None:
        """Take its power."""
        leader = run(["pgrep", "--parent", str(self._container.pid), "--newest"]).stdout.split()
        for pid in (*map(int, leader), self._container.pid):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self._container.wait()
        for group in self._groups:
            until("its processes have ended", "find", str(group), "-depth", "-type", "d", "-delete")

    def _enter_groups(self) -> None:
        for group in self._groups:
            (group / "cgroup.procs").write_text("0")


@contextlib.contextmanager
def booted(work: Path, base: Path) -> Iterator[list[Host]]:
    """Boot the hosts. This process has a network and mounts of its own."""
    (work / "shared").mkdir()
    for interface in NETWORKS:
        must(["ip", "link", "add", f"net-{interface}", "type", "bridge"])
        must(["ip", "link", "set", f"net-{interface}", "up"])
    must(["ip", "address", "add", CLIENT, "dev", "net-eth1"])
    hosts: list[Host] = []
    try:
        for name in HOSTS:
            hosts.append(Host(work, base, name))
        yield hosts
    finally:
        for host in hosts:
            host.off()


def follow(hosts: Sequence[Host], steps: Sequence[str]) -> None:
    """Do what the page says."""
    first, *others = hosts
    for block in steps:
        for line in block.splitlines():
            screen = first.type(line)
            if line.endswith(".pub"):
                for host in others:
                    host.type(f"mkdir -p .ssh && echo '{screen.strip()}' >>.ssh/authorized_keys")
            if line == "ctdbctl cluster init" and "OK: 3 nodes serve, and 3 public addresses" not in screen:
                fail(f"the cluster is not healthy:\n{screen}")


def main() -> None:
    if os.geteuid() != 0:
        fail("only root can boot containers")
    steps = blocks()
    if sys.argv[1] == "--boot":
        work, base = map(Path, sys.argv[2:])
        with booted(work, base) as hosts:
            follow(hosts, steps[1:])
            for host in hosts:
                if not host.type("ctdbctl status").startswith("OK"):
                    fail(f"{host.name} does not say OK")
            for address in ("192.0.2.11", "192.0.2.12"):
                say(f"client: smbclient //{address}/docs")
                words = f"put /etc/hostname {address}; ls"
                must(["smbclient", f"//{address}/docs", "-U", f"clerk%{PASSWORD}", "-c", words])
        return
    package = Path(sys.argv[1])
    with tempfile.TemporaryDirectory(prefix="ctdbpy-first-start.", dir="/var/tmp") as name:
        work = Path(name)
        base = Path(sys.argv[2]) if len(sys.argv) > 2 else work / "base"
        if len(sys.argv) == 2:
            release = Path("/etc/os-release").read_text()
            suite = re.findall(r"^VERSION_CODENAME=(\w+)", release, re.MULTILINE)[0]
            say(f"a clean {suite}")
            must(
                ["debootstrap", "--variant=minbase", "--include=systemd-sysv,dbus,iproute2", suite, str(base)]
            )
            install(package, base, steps[0].strip())
        argv = ["unshare", "--net", "--mount", sys.executable, __file__, "--boot", str(work), str(base)]
        if code := subprocess.run(argv, check=False).returncode:
            sys.exit(code)
    say("a reader of the page reaches a healthy cluster, and its clients a share")


if __name__ == "__main__":
    main()
