# SPDX-License-Identifier: GPL-3.0-or-later
"""Hosts that boot systemd and have the packages, but belong to no cluster."""

from __future__ import annotations

import compileall
import shutil
import subprocess
import sys
import tempfile
import uuid
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from signal import Signals

from ctdbpy.lab.bed import Bed
from ctdbpy.lab.lab import DAEMON_LOG
from ctdbpy.lab.namespaces.state_dirs import PERSISTENT_DIRS, TOOLS
from ctdbpy.lab.namespaces.systemd import UNITS
from ctdbpy.lab.stack import StackSpec
from ctdbpy.waiting import attempts
from tests.releases import ROOT

#: The hosts that can become nodes, and the one for an arbiter.
SERVERS, ARBITER = ("n0", "n1", "n2", "n3", "n4"), "n5"
CLIENT = "c0"
CLUSTER_FILE, BACKUPS = "/etc/ctdbpy/cluster.yaml", "/cluster/backups"
_COMMAND_TIMEOUT_S = 400
_POLL_S = 0.05
#: The logs outlast a reinstallation, to explain a failure.
_REINSTALLED = [each for each in PERSISTENT_DIRS if each != "/var/log"]
_PROGRAMS = {"ctdbpy-arbiter": "ctdbpy.arbiter.program", "ctdbpy-exporter": "ctdbpy.api.exporter"}
#: A host of the lab cannot write to the unit's own state directory.
_ARBITER_STATE = """\
[Service]
StateDirectory=
ReadWritePaths=/var/local/arbiter
ExecStart=
ExecStart=ctdbpy-arbiter --state /var/local/arbiter serve
"""


@dataclass(frozen=True)
class Interruption:
    """A command gets the signal when it has had so many effects, which a busy machine does not change.

    An effect is a moment in which a daemon logs, or cluster.yaml or the directory of the backups changes.
    """

    signal: Signals
    effects: int


class Hosts(Bed):
    """tree: the product that they run. With `samba` they are a stack, and run this tree's package."""

    def __init__(self, tree=ROOT, samba=None, fs="shared", *, domain=False):
        count = len(SERVERS) + 1
        super().__init__(StackSpec(count, samba, fs, domain) if samba else count, [], booted=True)
        self._tree = tree
        if tree != ROOT:
            compileall.compile_dir(tree / "ctdbpy", quiet=2)
            self._start_host += f"mount --bind {tree}/ctdbpy {ROOT}/ctdbpy\n"

    def __enter__(self):
        self._images = tempfile.TemporaryDirectory()
        return super().__enter__()

    def __exit__(self, *_error):
        with self._images:
            self.lab.down()

    def start(self):
        self.prepare_hosts()
        self.lab.shell(ARBITER, "systemctl disable --now nftables")
        for host in self.nodes:
            self.prepare_boot(host)
            for part in _REINSTALLED:
                _copy(self.lab.path(host, part), self._image(host, part))

    def private(self, host):
        return self.lab.address(host, "private")

    def power_on(self, *hosts):
        """Return when they have mounted and take logins. A daemon may not run yet."""
        for host in hosts:
            self.lab.power_on(host)
        for host in hosts:
            self.lab.wait_for(host, "systemctl is-active lab-boot")

    def wipe(self, host):
        """Give a host that is off the disk that it had on the first day."""
        for part in _REINSTALLED:
            place = self.lab.path(host, part)
            subprocess.run(["find", f"{place}/", "-mindepth", "1", "-delete"], check=True)
            _copy(self._image(host, part), place)
        self.lab.path(host, "/etc/machine-id").write_text(f"{uuid.uuid4().hex}\n")

    def type(self, host, argv, stdin, interruption=None):
        """Run a command. Returns its exit code, its output, and whether it was interrupted."""
        # A shell's background job ignores SIGINT, and the command would inherit that.
        argv = ["env", "--default-signal=INT", *argv]
        with tempfile.TemporaryFile(buffering=0) as keys, tempfile.TemporaryFile() as screen:
            keys.write(stdin.encode())
            keys.seek(0)
            with closing(self.lab.connect(host, argv, (keys, screen, screen))) as process:
                is_killed = interruption is not None and self._wait_for_effects(process, interruption.effects)
                if is_killed:
                    process.signal(interruption.signal)
                code = process.wait(timeout_s=_COMMAND_TIMEOUT_S)
            screen.seek(0)
            return code, screen.read().decode(errors="replace").strip(), is_killed

    def _wait_for_effects(self, process, count):
        """Returns False if the command ends before."""
        files = [self.lab.path(host, name) for host in SERVERS for name in (CLUSTER_FILE, DAEMON_LOG)]
        if self.spec.fs == "shared":
            files.append(self.lab.path(SERVERS[0], BACKUPS))
        seen = set()
        for _ in attempts(_POLL_S, _COMMAND_TIMEOUT_S):
            if process.poll() is not None:
                break
            seen.add(tuple(map(_changed_at, files)))
            if len(seen) > count:
                return True
        return False

    def _image(self, host, part):
        return Path(self._images.name, host, part[1:])

    def _install(self, host):
        super()._install(host)
        if not self._has_image:
            self._install_programs(host)
            self._install_scripts(host)
        self.lab.shell(host, "mkdir -m 700 /var/local/arbiter")
        drop_in = self.lab.path(host, f"{UNITS}/ctdbpy-arbiter.service.d/lab.conf")
        drop_in.parent.mkdir()
        directory = "/usr/bin" if self._has_image else TOOLS
        drop_in.write_text(_ARBITER_STATE.replace("=ctdbpy-", f"={directory}/ctdbpy-"))
        self.lab.shell(host, "systemctl daemon-reload")

    def _install_programs(self, host):
        for name, module in _PROGRAMS.items():
            program = self.lab.path(host, f"{TOOLS}/{name}")
            program.write_text(
                f"#!{sys.executable}\nimport sys\nsys.path.insert(0, '{ROOT}')\n"
                f"from {module} import main\nsys.exit(main())\n"
            )
            program.chmod(0o755)
            unit = (self._tree / f"etc/{name}.service").read_text()
            # The tree may lie in a home directory.
            unit = unit.replace("/usr/bin/", f"{TOOLS}/").replace("ProtectHome=yes", "")
            self.lab.path(host, f"{UNITS}/{name}.service").write_text(unit)

    def _install_scripts(self, host):
        """Replace the event scripts that the test bed has installed by those of the tree under test."""
        for installed in self.lab.path(host, "/var/local/ctdbpy").rglob("*"):
            own = self._tree / "eventscripts" / installed.name
            if installed.is_file() and own.is_file():
                shutil.copy(own, installed)


def _changed_at(file):
    try:
        return file.stat().st_mtime_ns
    except FileNotFoundError:
        return None


def _copy(source, target):
    target.mkdir(parents=True, exist_ok=True)
    subprocess.run(["cp", "-a", f"{source}/.", str(target)], check=True)
