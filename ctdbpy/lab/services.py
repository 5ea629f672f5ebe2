# SPDX-License-Identifier: GPL-3.0-or-later
"""The services of a node host: a cluster daemon of either flavour, and Debian's Samba on top of it.

Both flavours read the same files in /etc/ctdb, and both answer Debian's `ctdb` tool. On nodes with an image
of their own, daemon, tool and event scripts are those of the package that is installed there.
"""

from __future__ import annotations

import configparser
import contextlib
import functools
import json
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from ctdbpy.client.connection import DEFAULT_SOCKET, Connection
from ctdbpy.errors import LabError
from ctdbpy.lab import arbiter, power, unit
from ctdbpy.lab.lab import DAEMON_LOG, HostProcess, Lab
from ctdbpy.lab.waiting import wait_until

FLAVOURS = ("debian", "ctdbpy")
#: The user of the demo and of stacks. A domain accepts this password, too.
USER, PASSWORD = "clara", "Lab-Pass-1"
#: A failure detector that waits 5 s for a heartbeat, and 30 s for a daemon that makes no progress.
PATIENT = {"HeartbeatLimit": 50, "StallLimit": 30000, "PauseTolerance": 0}
#: What a daemon in the foreground prints, and its unit.
DAEMON_OUTPUT = "/var/log/ctdb/ctdbpyd.out"
#: Debian's ctdbd uses the second directory from 4.25 on.
RUN_DIRECTORIES = ("/run/ctdb", "/run/samba/ctdb")
_FENCE_PROGRAM = "/etc/ctdb/power.py"
#: The lab's power switch, as a fence device in cluster.yaml.
FENCE_DEVICE = {"command": _FENCE_PROGRAM, "trust status": "yes"}
_UNIT_PROGRAM = "/etc/lab/unit.py"
_UNIT_FILE = "/etc/lab/ctdbpyd.service"
_TREE = Path(__file__).resolve().parents[2]
_START_TIMEOUT_S = 180.0
_STOP_TIMEOUT_S = 20.0
_TOOL_TIMEOUT_S = 120.0
_IP_TIMEOUT_S = 30.0
_FIRST_UID = 20001


class Cluster:
    """The cluster daemon on every node of a lab. `flavour` is "debian" or "ctdbpy".

    - events: keep the event scripts that Debian enables. Without it no script runs.
    - scripts: names of this package's event scripts ("50.samba"), for either flavour. options: their
      script.options.
    - public_addresses: written as "10.78.0.200/24", for every node's public side.
    - fencing: a lost node is fenced before the others take over. Debian's daemon cannot do that. With
      `cluster_file`, the power switch is a trusted device, so a node that is off is not waited for.
    - members: only this many hosts are nodes. The others are configured, and can join later.
    - environ: for the daemon.
    - cluster_lock: True for a file on /cluster, or the setting `cluster lock`.
    - cluster_file: ctdbpyd reads its settings from cluster.yaml, as after `ctdbctl cluster init`.
    - secure: all nodes have a cluster key, and refuse unencrypted links.
    - second_path: with `secure` and `cluster_file`, each node's fixed public address is its second address.
    - remote: these hosts are at the site `branch`, all others at `home`. `Lab.delay` adds the latency.
    - priority: the daemons run with high scheduling priority, as they do in production. Most tests go
      without, because several clusters share a test machine.
    - patient: a node counts as lost only after seconds of silence, so a busy machine causes no failover. For
      tests that are not about failure detection. Debian's daemon is patient anyway.
    - tolerates_pauses: PauseTolerance keeps its default. Otherwise it is 0, unless `tunables` sets it, so
      that a test need not wait ten seconds for each failover.

    If the lab has the server `arbiter.HOST`, that is the arbiter of ctdbpyd.
    """

    def __init__(
        self,
        lab: Lab,
        flavour: str,
        *,
        events: bool = False,
        scripts: Sequence[str] = (),
        options: Mapping[str, str] | None = None,
        public_addresses: Sequence[str] = (),
        tunables: Mapping[str, int] | None = None,
        log_level: str = "NOTICE",
        cluster_lock: bool | str = True,
        cluster_file: bool = False,
        fencing: bool = False,
        storage_driver: str = "",
        members: int | None = None,
        environ: Mapping[str, str] | None = None,
        priority: bool = False,
        patient: bool = False,
        tolerates_pauses: bool = False,
        secure: bool = False,
        second_path: bool = False,
        remote: Sequence[str] = (),
    ) -> None:
        if flavour not in FLAVOURS:
            raise LabError(
                f"cannot start a cluster of flavour '{flavour}': give one of {', '.join(FLAVOURS)}"
            )
        if fencing and flavour == "debian":
            raise LabError(
                "cannot start a cluster of flavour 'debian' with fencing: Debian's ctdbd has no fence command"
            )
        self.lab = lab
        self.hosts = lab.nodes[:members]
        self.flavour = flavour
        self._environ = dict(environ or {})
        self._events = events
        self._scripts = list(scripts)
        self._options = dict(options or {})
        self._public_addresses = list(public_addresses)
        timeouts = dict(PATIENT) if patient else {"PauseTolerance": 0}
        if tolerates_pauses:
            del timeouts["PauseTolerance"]
        self._tunables = {**(timeouts if flavour == "ctdbpy" else {}), **(tunables or {})}
        self._log_level = log_level
        self._cluster_lock = "/cluster/.ctdb/lock" if cluster_lock is True else cluster_lock
        self._has_cluster_file = flavour == "ctdbpy" and (cluster_file or bool(remote))
        self.has_arbiter = flavour == "ctdbpy" and arbiter.HOST in lab.layout.servers
        self._fencing = fencing
        self._storage_driver = storage_driver
        self._secure = secure
        self._has_second_path = second_path
        self._remote = list(remote)
        self._priority = priority and _is_realtime_allowed()
        self._is_packaged = lab.layout.image != "/"
        self._python = "/usr/bin/python3" if self._is_packaged else sys.executable
        #: `start` runs the daemon under its unit, which restarts it (`service_command`).
        self.is_supervised = self._is_packaged and flavour == "ctdbpy"
        self._packages: dict[str, str] = {}
        self._daemons: dict[str, HostProcess] = {}
        self._stale_pids: dict[str, int | None] = {}

    # --- lifecycle --------------------------------------------------------------------------------

    def configure(self) -> None:
        """Write /etc/ctdb on every node. The nodes talk to each other over the private side."""
        nodes = "".join(f"{self.lab.address(host, 'private')}\n" for host in self.hosts)
        addresses = "".join(f"{address} pub0\n" for address in self._public_addresses)
        tunables = "".join(f"{name}={value}\n" for name, value in self._tunables.items())
        self.lab.shell(self.lab.nodes[0], "mkdir -p /cluster/.ctdb")
        if self.has_arbiter:
            arbiter.install(self.lab)
        for host in self.lab.nodes:
            etc = self.lab.path(host, "/etc/ctdb")
            etc.mkdir(exist_ok=True)
            (etc / "ctdb.conf").write_text(self._configuration(host), encoding="ascii")
            (etc / "nodes").write_text(nodes, encoding="ascii")
            (etc / "public_addresses").write_text(addresses, encoding="ascii")
            (etc / "ctdb.tunables").write_text(tunables, encoding="ascii")
            if self._has_cluster_file:
                self._write_cluster_file(host)
            if self._secure:
                self._make_key(host)
            self.install_programs(host)
            if not self._events:
                for script in etc.glob("events/legacy/*"):
                    script.unlink()
            if self._scripts:
                self._install_scripts(etc)

    def install_programs(self, host: str) -> None:
        """Give a node the daemon's unit and, with `fencing`, the program of `FENCE_DEVICE`."""
        if self._fencing:
            program = self.lab.path(host, _FENCE_PROGRAM)
            program.write_text(f"#!{self._python} -IS\n{Path(power.__file__).read_text('utf-8')}", "utf-8")
            program.chmod(0o755)
        self.lab.path(host, _UNIT_PROGRAM).parent.mkdir(exist_ok=True)
        shutil.copy(unit.__file__, self.lab.path(host, _UNIT_PROGRAM))
        shutil.copy(_TREE / "etc/ctdbpyd.service", self.lab.path(host, _UNIT_FILE))

    def _write_cluster_file(self, host: str) -> None:
        """Convert the files in /etc/ctdb into a cluster file. Only that format supports sites."""
        sections = configparser.ConfigParser(interpolation=None)
        sections.read_string(self._configuration())
        settings = {name: dict(sections[name]) for name in sections.sections()}
        has_switch = settings.get("cluster", {}).pop("fence command", "")
        document = {
            "nodes": [
                {
                    "number": number,
                    "address": self.lab.address(node, "private"),
                    **({"site": "branch" if node in self._remote else "home"} if self._remote else {}),
                    **({"fence": [FENCE_DEVICE]} if has_switch else {}),
                    **(
                        {"settings": {"cluster": {"second address": self.lab.address(node, "public")}}}
                        if self._has_second_path
                        else {}
                    ),
                }
                for number, node in enumerate(self.hosts)
            ],
            "main site": "home" if self._remote else "",
            "cluster lock": settings.get("cluster", {}).pop("cluster lock", ""),
            "arbiter": settings.get("cluster", {}).pop("arbiter", ""),
            "addresses": [{"address": each, "interfaces": ["pub0"]} for each in self._public_addresses],
            "settings": {name: options for name, options in settings.items() if options},
            "tunables": self._tunables,
        }
        own = self.lab.path(host, "/etc/ctdbpy/cluster.yaml")
        own.parent.mkdir(exist_ok=True)
        lines = (f"{key}: {json.dumps(value)}\n" for key, value in document.items() if value)
        own.write_text("".join(lines), encoding="ascii")

    def _make_key(self, host: str) -> None:
        key = self.lab.path(host, "/etc/ctdbpy/cluster.key")
        key.parent.mkdir(exist_ok=True)
        if not key.exists():
            key.touch(0o400)
            key.write_text(f"1ab1ab1a {'5e' * 32}\n", encoding="ascii")

    def install(self, host: str, package: str) -> None:
        """From its next start on, run the daemon from the package in this directory, a path on the host.

        Without this call, the daemon is that of the package to which this program belongs. Only for our own
        flavour.
        """
        self._packages[host] = package

    def start(self, host: str) -> None:
        """Start the daemon. It is not ready yet when this returns (see `wait_healthy`)."""
        self.lab.run(host, ["mkdir", "-p", *RUN_DIRECTORIES], timeout_s=_TOOL_TIMEOUT_S)
        self._stale_pids[host] = self._read_pidfile(host)
        argv, environment = self._daemon_command(host)
        if self.is_supervised:
            argv, environment = self.service_command(host), {}
        if self.flavour == "debian" and not self.is_supervised:
            self.lab.run(host, argv, timeout_s=_START_TIMEOUT_S, env=environment)
        else:
            # It stays in the foreground, and writes to stderr until it has opened its log.
            out = self.lab.path(host, DAEMON_OUTPUT)
            self._daemons[host] = self.lab.spawn(host, argv, out, env=environment, stay=self.lab.stays_up)

    def up(self, hosts: Sequence[str] | None = None) -> None:
        """Start the daemons of `hosts` (default: all members), and wait until they are healthy."""
        for host in self.hosts if hosts is None else hosts:
            self.start(host)
        self.wait_healthy(hosts)

    def service_command(self, host: str) -> list[str]:
        """Return the command that runs the daemon as etc/ctdbpyd.service says, with restarts (`lab.unit`)."""
        argv, environment = self._daemon_command(host)
        variables = [f"{name}={value}" for name, value in environment.items()]
        foreground = ["--interactive"] if self.flavour == "debian" else []
        return [self._python, "-IS", _UNIT_PROGRAM, _UNIT_FILE, "env", *variables, *argv, *foreground]

    def ask_unit(self, host: str, request: str) -> None:
        """Send a request of `lab.unit`. Raises `LabError` if the daemon does not run."""
        try:
            if self.lab.layout.kernel:
                self.lab.run(host, [self._python, "-IS", _UNIT_PROGRAM, request], timeout_s=_TOOL_TIMEOUT_S)
            else:
                unit.send_request(self.lab.path(host, unit.NOTIFY_SOCKET), request)
        except (OSError, LabError):
            raise LabError(f"cannot end the daemon of '{host}': it does not run") from None

    def enable_script(self, host: str, name: str) -> None:
        """Enable an event script of the installed package on a running node, and start its service."""
        if self.flavour == "ctdbpy":
            self.lab.shell(host, f"ctdbctl script enable {name}")
        else:
            # Debian's daemon runs `startup` only when it starts itself.
            startup = f"CTDB_BASE=/etc/ctdb /usr/share/ctdb/events/legacy/{name}.script startup"
            self.lab.shell(host, f"{startup}\nctdb event script enable legacy {name}")

    def start_second(self, host: str) -> subprocess.CompletedProcess[str]:
        """Start another daemon where one runs already, and return what it printed before it gave up."""
        argv, environment = self._daemon_command(host)
        return self.lab.run(host, argv, timeout_s=_START_TIMEOUT_S, check=False, env=environment)

    def wait_healthy(self, hosts: Sequence[str] | None = None) -> None:
        """Wait until each of `hosts` (default: all members) runs and sees all of them healthy."""
        expected = self.hosts if hosts is None else hosts
        numbers = ",".join(host[1:] for host in expected)
        for host in expected:

            def looks_healthy(host: str = host) -> bool:
                self._check_running(host)
                return (
                    self.tool(host, "runstate", "RUNNING", check=False).returncode == 0
                    and self.tool(host, "nodestatus", numbers, check=False).returncode == 0
                )

            try:
                wait_until(f"'{host}' is healthy", looks_healthy, timeout_s=_START_TIMEOUT_S, pause_s=0.1)
            except LabError as error:
                raise LabError(f"{error}; its log ends:\n{self.log_end(host)}") from None

    def stop(self, host: str) -> None:
        """Shut the daemon down and wait until its process is gone."""
        pid = self.pid(host)
        self.tool(host, "shutdown")
        self.wait_gone(host, pid)

    def kill(self, host: str) -> None:
        """SIGKILL the daemon and wait until it is gone."""
        pid = self.pid(host)
        self.lab.run(host, ["kill", "-KILL", str(pid)], timeout_s=_TOOL_TIMEOUT_S)
        self.wait_no_daemon(host, pid)

    def wait_no_daemon(self, host: str, pid: int) -> None:
        """Wait until a killed daemon and all its processes are gone."""
        self.wait_gone(host, pid)
        if self.flavour == "debian":
            # Its event daemon looks for the parent every two seconds, and no new one starts before it has
            # ended.
            pgrep = ["pgrep", "-x", "ctdb-eventd"]
            wait_until(
                f"the event daemon of '{host}' is gone",
                lambda: self.lab.run(host, pgrep, timeout_s=_TOOL_TIMEOUT_S, check=False).returncode,
                timeout_s=_STOP_TIMEOUT_S,
            )

    def wait_gone(self, host: str, pid: int) -> None:
        """Wait until the daemon with this process id is gone."""
        _wait_for_exit(self.lab, host, pid, f"the daemon of '{host}'")

    # --- queries ----------------------------------------------------------------------------------

    def runs(self, host: str) -> bool:
        """Return whether a daemon runs on this host."""
        pid = self._read_pidfile(host)
        return pid is not None and _is_running(self.lab, host, pid)

    def tool(
        self, host: str, *arguments: str, check: bool = True, input: str | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Run Debian's `ctdb` tool on a node."""
        return self.lab.run(host, ["ctdb", *arguments], timeout_s=_TOOL_TIMEOUT_S, check=check, input=input)

    def connect(self, host: str) -> Connection:
        """Connect to a node's daemon from outside the lab."""
        return Connection(self.lab.path(host, DEFAULT_SOCKET))

    def hosted(self, host: str) -> set[str]:
        """Return the public addresses that a node's kernel has, without their prefix lengths."""
        words = self.lab.shell(host, "ip -brief address show dev pub0", timeout_s=_IP_TIMEOUT_S).split()
        return {each.partition("/")[0] for each in self._public_addresses if each in words}

    def leader(self, asked: str = "n0") -> str:
        """Return the leader, as one node reports it. Raises `LabError` if there is none."""
        output = self.tool(asked, "leader").stdout.strip()
        if not output.isdigit():
            raise LabError(f"cannot tell who leads: '{asked}' says '{output}'")
        return f"n{output}"

    def pid(self, host: str) -> int:
        """Return the daemon's process id as the host sees it. Raises `LabError` if it has no pid file."""
        pid = self._read_pidfile(host)
        if pid is None:
            raise LabError(f"cannot find the cluster daemon of '{host}': it has no pid file")
        return pid

    def log(self, host: str) -> Path:
        """The daemon's log file."""
        return self.lab.path(host, DAEMON_LOG)

    def wait_logged(self, host: str, pattern: str, *, timeout_s: float) -> None:
        """Wait until a regular expression matches anywhere in the daemon's log. Raises `LabError`."""
        log = self.log(host)
        wait_until(
            f"'{host}' logs {pattern!r}",
            lambda: log.exists() and re.search(pattern, log.read_text("utf-8", "replace")),
            timeout_s=timeout_s,
        )

    def log_end(self, host: str, lines: int = 20) -> str:
        """Return the last lines that the daemon has written."""
        paths = [self.log(host), self.lab.path(host, DAEMON_OUTPUT)]
        texts = [path.read_text(encoding="utf-8", errors="replace") for path in paths if path.exists()]
        return "\n".join("\n".join(text.splitlines()[-lines:]) for text in texts)

    def differences(self) -> str:
        """Name the settings that differ from the daemons' defaults, for the output of benchmarks."""
        usual = ("[", "location = ", "log level = NOTICE")
        lines = [line for line in self._configuration().splitlines() if not line.startswith(usual)]
        lines += [f"{name}={value}" for name, value in self._tunables.items()]
        if not self._events:
            lines.append(f"event scripts: {', '.join(self._scripts) or 'none'}")
        return ", ".join(lines) or "none"

    # --- private ----------------------------------------------------------------------------------

    def _install_scripts(self, etc: Path) -> None:
        own = _TREE / "eventscripts"
        legacy = etc / "events" / "legacy"
        legacy.mkdir(parents=True, exist_ok=True)
        shutil.copy(own / "functions", etc / "functions")
        for script in self._scripts:
            (legacy / f"{script}.script").unlink(missing_ok=True)
            shutil.copy(own / f"{script}.script", legacy)
        # With these options, our scripts find this package even if Debian's daemon runs them.
        options = {"CTDBPY_PYTHON": sys.executable, "PYTHONPATH": str(own.parent), **self._options}
        lines = "".join(f"{name}={shlex.quote(value)}\n" for name, value in options.items())
        (etc / "script.options").write_text(lines, encoding="utf-8")

    def _daemon_command(self, host: str) -> tuple[list[str], dict[str, str]]:
        if self.flavour == "debian":
            return ["ctdbd"], self._environ
        if self._is_packaged:
            return ["ctdbpyd"], self._environ
        package = self._packages.get(host) or str(_TREE)
        return [sys.executable, "-m", "ctdbpy.daemon"], {"PYTHONPATH": package, **self._environ}

    def _configuration(self, host: str = "") -> str:
        cluster = f"cluster lock = {self._cluster_lock}\n" if self._cluster_lock else ""
        legacy = "" if self._priority else "realtime scheduling = false\n"
        if host in self._remote:
            cluster += "leader capability = false\n"
            legacy += "lmaster capability = false\n"
        if self._fencing:
            cluster += f"fence command = {self._python} -IS {_FENCE_PROGRAM}\n"
        if self.has_arbiter:
            cluster += f"arbiter = {self.lab.address(arbiter.HOST, 'private')}\n"
        if self._storage_driver:
            cluster += f"storage driver = {self._storage_driver}\n"
        if self._secure:
            cluster += "link security = require\n"
        return (
            f"[logging]\nlocation = file:{DAEMON_LOG}\nlog level = {self._log_level}\n"
            + (f"[cluster]\n{cluster}" if cluster else "")
            + (f"[legacy]\n{legacy}" if legacy else "")
        )

    def _read_pidfile(self, host: str) -> int | None:
        for directory in RUN_DIRECTORIES:
            with contextlib.suppress(FileNotFoundError, ValueError):
                return int(self.lab.path(host, f"{directory}/ctdbd.pid").read_text(encoding="ascii"))
        return None

    def _check_running(self, host: str) -> None:
        """Raise `LabError` if the daemon has exited, because it will not become healthy then."""
        daemon = self._daemons.get(host)
        if daemon is not None and daemon.poll() is not None:
            raise LabError(f"cannot wait for the daemon of '{host}': it ended, exit code {daemon.returncode}")
        pid = self._read_pidfile(host)
        if pid is not None and pid != self._stale_pids.get(host) and not _is_running(self.lab, host, pid):
            raise LabError(f"cannot wait for the daemon of '{host}': process {pid} is gone")


class Samba:
    """Debian's smbd on the nodes, clustered, with the share `share` on the cluster file system."""

    def __init__(self, lab: Lab, *, options: Mapping[str, str] | None = None) -> None:
        self.lab = lab
        self._options = dict(options or {})
        self._users = 0

    def configure(self) -> None:
        """Write smb.conf on every node, and make the share's directory, to which everybody may write."""
        for host in self.lab.nodes:
            self.lab.path(host, "/etc/samba/smb.conf").write_text(self._configuration(), encoding="ascii")
        for host in self.lab.clients:
            # smbclient prints a warning without this file.
            self.lab.path(host, "/etc/samba/smb.conf").write_text("[global]\n", encoding="ascii")
        self.lab.shell(self.lab.nodes[0], "mkdir -p /cluster/share; chmod 1777 /cluster/share")

    def add_user(self, name: str, password: str) -> None:
        """Make a user that can log in on every node. The cluster daemon has to run on the first node."""
        self._users += 1
        uid = str(_FIRST_UID + self._users)
        for host in self.lab.nodes:
            add = ["useradd", "--no-create-home", "--uid", uid, name]
            self.lab.run(host, add, timeout_s=_TOOL_TIMEOUT_S)
        stdin = f"{password}\n{password}\n"
        add = ["pdbedit", "--create", "--password-from-stdin", "--user", name]
        self.lab.run(self.lab.nodes[0], add, timeout_s=_TOOL_TIMEOUT_S, input=stdin)

    def start(self, host: str) -> None:
        """Start smbd and wait until it takes connections."""
        self.lab.run(host, ["mkdir", "-p", "/run/samba"], timeout_s=_TOOL_TIMEOUT_S)
        self.lab.run(host, ["smbd", "-D"], timeout_s=_START_TIMEOUT_S)
        probe = ["bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/445"]
        try:
            wait_until(
                f"smbd on '{host}' takes connections",
                lambda: self.lab.run(host, probe, timeout_s=_TOOL_TIMEOUT_S, check=False).returncode == 0,
                timeout_s=_START_TIMEOUT_S,
            )
        except LabError as error:
            raise LabError(f"{error}; its log ends:\n{self.log_end(host)}") from None

    def stop(self, host: str) -> None:
        """Stop smbd with all its children and wait until it is gone."""
        pid = self.pid(host)
        self.lab.run(host, ["kill", "-TERM", str(pid)], timeout_s=_TOOL_TIMEOUT_S)
        _wait_for_exit(self.lab, host, pid, f"smbd on '{host}'")

    def pid(self, host: str) -> int:
        """Return the process id of smbd's parent process, as the host sees it."""
        try:
            return int(self.lab.path(host, "/run/samba/smbd.pid").read_text(encoding="ascii"))
        except (FileNotFoundError, ValueError) as error:
            raise LabError(f"cannot find smbd on '{host}': {error}") from None

    def log_end(self, host: str, lines: int = 20) -> str:
        """Return the last lines that smbd has written."""
        path = self.lab.path(host, "/var/log/samba/log.smbd")
        if not path.exists():
            return ""
        return "\n".join(path.read_text(encoding="utf-8", errors="replace").splitlines()[-lines:])

    def _configuration(self) -> str:
        options = {
            "clustering": "yes",
            "netbios name": "LAB",
            "workgroup": "LABGROUP",
            "security": "user",
            "passdb backend": "tdbsam",
            "map to guest": "never",
            "registry shares": "yes",
            "load printers": "no",
            "printing": "bsd",
            "disable spoolss": "yes",
            "log file": "/var/log/samba/log.%m",
            "log level": "1",
            "smb ports": "445",
            **self._options,
        }
        lines = "".join(f"\t{name} = {value}\n" for name, value in options.items())
        return f"[global]\n{lines}[share]\n\tpath = /cluster/share\n\tread only = no\n"


@functools.cache
def _is_realtime_allowed() -> bool:
    """Return whether real-time scheduling is allowed. A container's root may lack that right.

    Debian's ctdbd ends if it cannot have it.
    """
    probe = "import os; os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))"
    return subprocess.run([sys.executable, "-c", probe], capture_output=True, check=False).returncode == 0


def _wait_for_exit(lab: Lab, host: str, pid: int, name: str) -> None:
    wait_until(f"{name} is gone", lambda: not _is_running(lab, host, pid), timeout_s=_STOP_TIMEOUT_S)


def _is_running(lab: Lab, host: str, pid: int) -> bool:
    """Return whether a process runs. A dead one that has not been reaped does not count."""
    state = lab.run(host, ["ps", "-o", "stat=", "-p", str(pid)], timeout_s=_TOOL_TIMEOUT_S, check=False)
    return state.stdout.strip()[:1] not in ("", "Z")
