# SPDX-License-Identifier: GPL-3.0-or-later
"""ctdbctl config shows, checks, imports and applies.

Mistakes are reported, and do not change the running cluster.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from ctdbpy.admin.configuration import edits
from ctdbpy.config.facts import parse_facts
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.cluster_file import ClusterNode
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import (
    ConfigurationOperation,
    ConfigurationReport,
    ConfigurationRequest,
    NodeMap,
    TunableValue,
)
from tests.unit.cli.conftest import Run
from tests.unit.daemon.conftest import LIMIT_S, PATIENT_NODE, Cluster, Daemon, wait_until
from tests.unit.daemon.files.test_configuration import addresses_of, give_cluster_file

Config = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture
def config(run: Run) -> Config:
    """Run `ctdbctl config` as on a daemon's host."""

    def config(daemon: Daemon, *arguments: str, as_json: bool = False) -> subprocess.CompletedProcess[str]:
        options = ["--json"] if as_json else []
        return run(
            *options,
            "config",
            *arguments,
            socket=daemon.socket,
            CTDB_TEST_MODE="1",
            CTDB_BASE=str(daemon.base),
        )

    return config


def start_all(daemons: list[Daemon], rest: str = "", log: Path | None = None) -> str:
    """Start a cluster with cluster files. Returns their text, which differs only in the path of the log."""
    text = ""
    for daemon in daemons:
        text = give_cluster_file(daemon, addresses_of(daemon), rest)
        if log is not None:
            text = text.replace(f"{daemon.base}/log", str(log))
            (daemon.base / "cluster.yaml").write_text(text)
        daemon.spawn()
    for daemon in daemons:
        daemon.wait_serving()

    def are_linked() -> bool:
        with daemons[0].connect() as connection:
            nodemap: NodeMap = connection.ask(Control.GET_NODEMAP)
        return all(node.flags == 0 for node in nodemap.nodes)

    wait_until(are_linked, "all nodes are well")
    return text


def tunable(daemon: Daemon, name: str) -> int:
    with daemon.connect() as connection:
        value: int = connection.ask(Control.GET_TUNABLE, name)
    return value


# -- show and import ------------------------------------------------------------------------------


@pytest.mark.release
def test_the_valid_settings_are_shown_as_a_cluster_file(make: Cluster, config: Config) -> None:
    (daemon,) = make(conf="leader timeout = 7\n")
    shown = config(daemon, "show")
    assert shown.returncode == 0
    assert f"    address: {addresses_of(daemon)[0]}\n" in shown.stdout
    assert "    leader timeout: 7\n" in shown.stdout
    (daemon.base / "cluster.yaml").write_text(shown.stdout)
    assert config(daemon, "show").stdout.endswith(shown.stdout.partition("nodes:\n")[2])
    facts = json.loads(config(daemon, "show", "--json").stdout)
    assert facts["[cluster] leader timeout"] == "7"
    daemon.start()
    running = config(daemon, "show", "--running").stdout
    assert "[cluster] leader timeout = 7\n" in running


def test_import_writes_a_new_file_only(make: Cluster, config: Config, tmp_path: Path) -> None:
    (daemon,) = make(conf="recovery lock = /clusterfs/lock\n")
    target = tmp_path / "cluster.yaml"
    done = config(daemon, "import", "-o", str(target))
    assert (done.returncode, done.stdout) == (0, "")
    assert "note: " in done.stderr
    assert "cluster lock: /clusterfs/lock\n" in target.read_text()
    shown = json.loads(config(daemon, "import", as_json=True).stdout)
    assert shown["text"] == target.read_text() and shown["file"] is None
    again = config(daemon, "import", "-o", str(target))
    assert again.returncode == 1
    assert again.stderr.splitlines()[-1] == f"ctdbctl: cannot write '{target}': File exists"


def test_the_exit_code_of_import_reports_a_skipped_line(make: Cluster, config: Config) -> None:
    (daemon,) = make(conf="log file = /var/log/ctdb\n")
    (daemon.base / "ctdb.tunables").write_text("VerifyRecoveryLock=1\n")
    done = config(daemon, "import")
    assert done.returncode == 1
    assert "unknown option 'log file' in [cluster] is ignored" in done.stderr
    assert "a line was left out" in done.stderr, "the obsolete tunable meant nothing"
    assert "nodes:\n" in done.stdout


def test_the_files_of_every_node_become_one(make: Cluster, config: Config) -> None:
    first, second = make(2)
    (second.base / "ctdb.tunables").write_text("MonitorInterval=44\n")
    done = config(first, "import", "--node", f"0={first.base}", "--node", f"1={second.base}")
    assert done.returncode == 0
    assert f"    address: {addresses_of(first)[1]}\n    settings:\n" in done.stdout
    assert "    tunables:\n      MonitorInterval: 44\n" in done.stdout
    wrong = config(first, "import", "--node", "0=/no/such")
    assert (wrong.returncode, "is not NUMBER=DIRECTORY" in wrong.stderr) == (2, True)


def test_upstreams_program_reads_the_configured_nodes(make: Cluster) -> None:
    first, _second = make(2)
    addresses = addresses_of(first)
    give_cluster_file(first, addresses[::-1])
    argv = [sys.executable, "-m", "ctdbpy.cli.compat.ctdb", "listnodes", "-X"]
    environ = {**os.environ, "CTDB_TEST_MODE": "1", "CTDB_BASE": str(first.base)}
    done = subprocess.run(argv, env=environ, capture_output=True, text=True, timeout=LIMIT_S, check=True)
    assert done.stdout == f"|0|{addresses[1]}|\n|1|{addresses[0]}|\n"


# -- check ------------------------------------------------------------------------------------------


#: Findings that are always there if the cluster runs on one host.
_LOCAL = ("not read", "split", "lies on a disk of this host", "no event script is enabled")


@pytest.mark.release
def test_a_cluster_without_mistakes(make: Cluster, config: Config) -> None:
    daemons = make(2)
    shared = f"cluster lock: {daemons[0].base.parent}/lock\n"
    start_all(daemons, shared, log=daemons[0].base.parent / "log")
    said: list[str] = []

    def is_well() -> bool:
        """Heartbeats arrive a moment after the link is up."""
        done = config(daemons[0], "check")
        said[:] = [line for line in done.stdout.splitlines() if not any(each in line for each in _LOCAL)]
        return done.returncode == 0 and len(said) == 1

    wait_until(is_well, "no mistakes are found")


@pytest.mark.release
def test_differences_between_nodes_are_reported(make: Cluster, config: Config) -> None:
    daemons = make(2)
    first, second = daemons
    for daemon in daemons:
        lock = f"cluster lock: {daemon.base}/lock\n" if daemon is first else ""
        give_cluster_file(daemon, addresses_of(daemon), lock + "quorum: none\n")
        daemon.spawn()
        # The first node has to lead. Under a leader without a lock it would be left out.
        daemon.wait_serving()
    with second.connect() as connection:
        connection.ask(Control.SET_TUNABLE, TunableValue("MonitorInterval", 44))
    path = second.base / "cluster.yaml"
    path.write_text(path.read_text() + "tunables: {KeepaliveLimit: many}\n")
    done = config(first, "check")
    assert done.returncode == 1
    differs = "error: nodes run with a different"
    for line in (
        f"error: node 1: cannot load the cluster file: {path}:8: tunable 'KeepaliveLimit': ",
        f"{differs} [cluster] cluster lock: '{first.base}/lock' on node 0, 'none' on node 1; make it",
        f"{differs} tunable MonitorInterval: '15' on node 0, '44' on node 1; make it the same on all nodes",
    ):
        assert line in done.stdout, done.stdout
    path.write_text(path.read_text().replace("KeepaliveLimit: many", "KeepaliveLimit: 6"))
    done = config(first, "check")
    assert "error: nodes have files with a different tunable KeepaliveLimit: '5' on node 0" in done.stdout
    assert f"{differs} configuration: 'cluster.yaml " in done.stdout
    assert (
        "warning: node 1: its files differ from what it runs with: "
        "tunable KeepaliveLimit: 6 instead of 5; tunable MonitorInterval: 15 instead of 44; configuration: "
    ) in done.stdout


@pytest.mark.release
def test_a_node_that_cannot_be_reached_is_named_with_its_port(make: Cluster, config: Config) -> None:
    daemons = make(2)
    start_all(daemons, "quorum: none\n")
    first, second = daemons
    assert second.end(signal.SIGKILL) == -signal.SIGKILL

    def is_noticed() -> bool:
        return "this node has no link to it" in config(first, "check").stdout

    wait_until(is_noticed, "the link is gone")
    done = config(first, "check")
    assert done.returncode == 1
    own = addresses_of(first)[1]
    assert (
        f"error: node 1: this node has no link to it: TCP port {first.port} of {own} is refused"
        in done.stdout
    )


def test_without_a_daemon_only_the_host_is_checked(make: Cluster, config: Config) -> None:
    (daemon,) = make()
    done = config(daemon, "check")
    assert done.returncode == 0
    assert "warning: the other nodes were not asked: cannot connect to the daemon at " in done.stdout
    assert str(daemon.socket) in done.stdout
    assert "warning: no event script is enabled" in done.stdout
    (daemon.base / "events/legacy").mkdir(parents=True)
    (daemon.base / "events/legacy/10.own.script").touch(0o755)
    local = config(daemon, "check", "--local", as_json=True)
    assert json.loads(local.stdout) == {"findings": []}


@pytest.mark.release
def test_hooks_that_do_not_run_are_named_by_the_check_and_at_the_start(make: Cluster, config: Config) -> None:
    (daemon,) = make()
    (daemon.base / "events/legacy").mkdir(parents=True)
    texts = {"events/legacy/10.interface.script": "#!/bin/sh\n:\n", "rc.local": "add_ip_to_iface() { :; }\n"}
    for name, text in texts.items():
        (daemon.base / name).write_text(text)
        (daemon.base / name).chmod(0o755)
    done = config(daemon, "check", "--local")
    assert done.returncode == 0
    daemon.spawn()
    daemon.wait_serving()
    for said in (done.stdout, daemon.log()):
        assert "10.interface.script' was changed, but does not run" in said
        assert "rc.local' defines add_ip_to_iface, which does not run" in said


def test_a_mistake_in_the_nfs_configuration_is_a_warning(make: Cluster, config: Config) -> None:
    (daemon,) = make()
    script = daemon.base / "events/legacy/60.nfs.script"
    script.parent.mkdir(parents=True, exist_ok=True)
    script.write_text('#!/bin/sh\necho "$1 $CTDB_BASE: no Server_Scope"\n')
    script.chmod(0o755)
    assert f"60.nfs: check {daemon.base}: no Server_Scope" in config(daemon, "check").stdout


def test_the_host_is_checked_even_if_its_daemon_hangs(make: Cluster, run: Run, tmp_path: Path) -> None:
    (daemon,) = make()
    place = tmp_path / "silent"
    with socket.socket(socket.AF_UNIX) as silent:
        silent.bind(str(place))
        silent.listen()
        environ = {"CTDB_TEST_MODE": "1", "CTDB_BASE": str(daemon.base)}
        done = run("--timeout", "0.3", "config", "check", socket=place, **environ)
    assert done.returncode == 0
    assert f"warning: the other nodes were not asked: cannot get an answer from the daemon at '{place}'" in (
        done.stdout
    )


@pytest.mark.release
def test_a_mistake_in_a_file_is_reported_once(make: Cluster, config: Config, tmp_path: Path) -> None:
    (daemon,) = make()
    daemon.start()
    wrong = tmp_path / "wrong.yaml"
    for text, why in (
        ("nodes: [\n", "is not closed"),
        ("nodes: []\0\n", "NUL bytes"),
        ("", "it names no node"),
    ):
        wrong.write_text(text)
        done = config(daemon, "check", str(wrong))
        (line, count) = done.stdout.splitlines()
        assert (done.returncode, count) == (1, "1 mistake")
        assert str(wrong) not in done.stderr
        assert f"{wrong}:" in line
        assert why in line


# -- apply -----------------------------------------------------------------------------------------


@pytest.mark.release
def test_a_file_is_copied_to_every_node_and_used(make: Cluster, config: Config, tmp_path: Path) -> None:
    daemons = make(2)
    first, second = daemons
    known = "addresses:\n- {address: 192.0.2.8/24, interfaces: lo}\n"
    start_all(daemons, f"quorum: none\n{known}")
    text = (first.base / "cluster.yaml").read_text().replace("log level: DEBUG", "log level: INFO")
    text += "tunables: {MonitorInterval: 44, RecordHoldUs: 7}\n"
    text = text.replace(known, known.replace("2.8", "2.9"))
    text += "services: {all: {CTDB_OPTION: x}}\n"
    text = text.replace("port:", "leader timeout: 9, port:")
    lock = tmp_path / "lock"
    text += f"cluster lock: {lock}\n"
    text = text.replace("settings:\n", "- {number: 2, name: new, address: 127.255.255.3}\nsettings:\n", 1)
    wanted = tmp_path / "wanted.yaml"
    wanted.write_text(text)
    dry = config(first, "apply", "--dry-run", str(wanted))
    assert dry.returncode == 0
    plan = config(first, "apply", "--dry-run", str(wanted), as_json=True)
    assert json.loads(plan.stdout) == {"changes": dry.stdout.splitlines(), "warnings": []}
    own = ("location", " configuration: ")
    told = [line for line in dry.stdout.splitlines() if not any(word in line for word in own)]
    assert sorted(told) == [
        f"every node: [cluster] cluster lock: none -> {lock} (after a restart of all nodes together)",
        "every node: [cluster] leader timeout: 5 s -> 9 s (after a restart)",
        "every node: [logging] log level: DEBUG -> INFO (at once)",
        "every node: address 192.0.2.8: /24 on lo -> none (at once)",
        "every node: address 192.0.2.9: none -> /24 on lo (at once)",
        "every node: node 2: none -> 127.255.255.3 (at once)",
        "every node: service all CTDB_OPTION: none -> x (at once)",
        "every node: tunable MonitorInterval: 15 s -> 44 s (at once)",
        "every node: tunable RecordHoldUs: 300 us -> 7 us (at once)",
    ]
    asked = config(first, "apply", str(wanted))
    assert (asked.returncode, "add --yes" in asked.stderr) == (1, True)
    assert tunable(second, "MonitorInterval") == 15
    done = config(first, "apply", "--yes", str(wanted))
    assert done.returncode == 0, done.stderr
    assert "stored on node 0, 1\nnode 2 is new: copy the file there" in done.stdout
    assert (
        "node 0: restart ctdbpyd there for [cluster] cluster lock, [cluster] leader timeout\n" in done.stdout
    )
    assert "stop all nodes before you start the first one again" in done.stdout
    for daemon in daemons:
        assert (daemon.base / "cluster.yaml").read_text() == text
        assert tunable(daemon, "MonitorInterval") == 44
        assert tunable(daemon, "RecordHoldUs") == 7
        with daemon.connect() as connection:
            assert connection.ask(Control.GET_DEBUG) == 5
            assert len(connection.ask(Control.GET_NODEMAP).nodes) == 3
            assert [ip.address.host for ip in connection.ask(Control.GET_PUBLIC_IPS).ips] == ["192.0.2.9"]


@pytest.mark.release
def test_a_file_that_one_node_cannot_use_changes_no_node(
    make: Cluster, config: Config, tmp_path: Path
) -> None:
    daemons = make(2)
    first, second = daemons
    before = start_all(daemons, "quorum: none\n")
    own = (first.base / "cluster.yaml").read_text()
    wanted = tmp_path / "wanted.yaml"
    wanted.write_text(own + "addresses: [{address: 192.0.2.9/24, interfaces: nosuch0, nodes: [1]}]\n")
    done = config(first, "apply", "--yes", str(wanted))
    assert done.returncode == 1
    assert done.stderr.startswith(
        f"ctdbctl: cannot apply it, nothing was changed: node 1: {wanted}:8: there is no interface 'nosuch0'"
    )
    wanted.write_text(own.replace(f"address: {addresses_of(first)[1]}{PATIENT_NODE}", "deleted: true"))
    done = config(first, "apply", "--yes", str(wanted))
    assert (done.returncode, "still connected; shut its daemon down first" in done.stderr) == (1, True), (
        done.stderr
    )
    assert (first.base / "cluster.yaml").read_text() == own
    assert (second.base / "cluster.yaml").read_text() == before


def test_a_second_node_needs_a_tie_breaker(make: Cluster, config: Config, tmp_path: Path) -> None:
    (first,) = daemons = make(1)
    start_all(daemons)
    own, wanted = (first.base / "cluster.yaml").read_text(), tmp_path / "wanted.yaml"
    wanted.write_text(edits.with_node(read_cluster(own, "own"), ClusterNode(1, "127.0.0.99")))
    done = config(first, "apply", "--yes", str(wanted))
    assert (done.returncode, "cannot prevent a split brain" in done.stderr) == (1, True), done.stderr


@pytest.mark.release
def test_deleting_a_node_does_not_silently_end_the_quorum(
    make: Cluster, config: Config, tmp_path: Path
) -> None:
    first, _second, third = daemons = make(3)
    start_all(daemons)
    third.end()
    own, wanted = (first.base / "cluster.yaml").read_text(), tmp_path / "wanted.yaml"
    wanted.write_text(own.replace(f"address: {addresses_of(first)[2]}{PATIENT_NODE}", "deleted: true"))
    done = config(first, "apply", "--yes", str(wanted))
    assert (done.returncode, "cannot prevent a split brain" in done.stderr) == (1, True), done.stderr
    assert (first.base / "cluster.yaml").read_text() == own
    wanted.write_text(wanted.read_text() + "quorum: none\n")
    done = config(first, "apply", "--dry-run", str(wanted))
    assert done.returncode == 0, done.stderr


@pytest.mark.release
def test_check_names_a_node_that_could_take_an_address_without_its_service(
    make: Cluster, config: Config
) -> None:
    daemons = make(3)
    for daemon, name in zip(daemons, ("70.iscsi", "99.other", "99.other"), strict=True):
        script = daemon.base / f"events/legacy/{name}.script"
        script.parent.mkdir(parents=True, exist_ok=True)
        script.write_text("#!/bin/sh\n")
        script.chmod(0o755)
    addresses = "addresses: [{address: 192.0.2.9/24, interfaces: lo, nodes: [0, 1]}]\n"
    start_all(daemons, f"  failover: {{disabled: true}}\n{addresses}")
    (line,) = [each for each in config(daemons[2], "check").stdout.splitlines() if "does not run" in each]
    assert "node 1: 70.iscsi does not run, unlike on node 0" in line


@pytest.mark.release
def test_a_file_that_one_node_cannot_keep_is_applied_again(make: Cluster, config: Config) -> None:
    daemons = make(2)
    first, second = daemons
    start_all(daemons, "quorum: none\n")
    path = first.base / "cluster.yaml"
    path.write_text(path.read_text() + "tunables: {MonitorInterval: 44}\n")
    in_the_way = second.base / "cluster.yaml.old"
    in_the_way.mkdir()
    failed = config(first, "apply", "--yes")
    assert failed.returncode == 1
    assert f"node 1: cannot write '{second.base}/cluster.yaml': Is a directory" in failed.stderr
    assert [tunable(daemon, "MonitorInterval") for daemon in daemons] == [15, 15]
    in_the_way.rmdir()
    assert config(first, "apply", "--yes").returncode == 0
    assert [tunable(daemon, "MonitorInterval") for daemon in daemons] == [44, 44]
    assert (second.base / "cluster.yaml").read_text() == path.read_text()


@pytest.mark.release
def test_programs_that_run_as_root_need_each_nodes_own_administrator(make: Cluster, config: Config) -> None:
    daemons = make(2)
    first, second = daemons
    before = start_all(daemons, "quorum: none\n")
    path = first.base / "cluster.yaml"
    path.write_text(path.read_text() + "services: {all: {LD_PRELOAD: /tmp/x.so, CTDB_OPTION: y}}\n")
    refused = config(first, "apply", "--yes", "--via", "false")
    assert refused.returncode == 1
    assert "node 1: only an administrator of this host may change service all LD_PRELOAD: " in refused.stderr
    assert (second.base / "cluster.yaml").read_text() == before
    # A stand-in for ssh: a shell on the other host, as its root.
    tools = second.base / "bin"
    tools.mkdir()
    (tools / "ctdbctl").write_text(f'#!/bin/sh\nexec {sys.executable} -m ctdbpy.cli "$@"\n')
    (tools / "reach").write_text(
        f"#!/bin/sh\nexport CTDB_BASE={second.base} CTDB_SOCKET={second.socket} PATH={tools}:$PATH\n"
        'exec sh -c "$1"\n'
    )
    for tool in tools.iterdir():
        tool.chmod(0o755)
    done = config(first, "apply", "--yes", "--via", str(tools / "reach"))
    assert done.returncode == 0, done.stderr
    assert (second.base / "cluster.yaml").read_text() == path.read_text()


@pytest.mark.release
def test_of_two_simultaneous_applies_one_is_refused(make: Cluster, config: Config) -> None:
    daemons = make(2)
    start_all(daemons, "quorum: none\n")
    mine = (daemons[0].base / "cluster.yaml").read_text()
    with daemons[0].connect() as connection:

        def store(number: int, replaces: str) -> str:
            text = f"{mine}tunables: {{MonitorInterval: {number}}}\n"
            request = ConfigurationRequest(ConfigurationOperation.STORE, text, replaces)
            report: ConfigurationReport = connection.ask(Control.CONFIGURE, request)
            return report.problems

        request = ConfigurationRequest(ConfigurationOperation.READ)
        found = parse_facts(connection.ask(Control.CONFIGURE, request).found)["configuration"]
        assert store(41, found) == ""
        assert "another file has been kept here meanwhile" in store(42, found)
        # A request in the form of release 0.1.0.
        assert store(43, "") == ""


@pytest.mark.release
def test_a_node_without_a_daemon_is_reached_another_way(make: Cluster, config: Config) -> None:
    daemons = make(2)
    first, second = daemons
    give_cluster_file(first, addresses_of(first), "quorum: none\nservices: {all: {SITE_PASSWORD: x}}\n")
    first.start()
    assert (refused := config(first, "apply", "--yes")).returncode == 1
    assert "no daemon answers on node 1; start it, or reach the host with --via" in refused.stderr
    assert config(first, "apply", "--yes", "--skip-unreachable").returncode == 0
    # The file's path is the same on every host. Here it is changed to the other node's directory.
    via = f"env HOST={{address}} {second.base}/reach"
    (second.base / "reach").write_text(
        f'#!/bin/sh\ntest "$HOST" = {addresses_of(first)[1]} || exit 9\n'
        f'sh -c "$(echo "$1" | sed s,{first.base},{second.base},g)"\n'
    )
    (second.base / "reach").chmod(0o755)
    done = config(first, "apply", "--yes", "--via", via)
    assert done.returncode == 0, done.stderr
    assert "node 1 cannot be asked, and gets this file in place of its own" in done.stderr
    assert "node 1: the file was copied there; start ctdbpyd" in done.stdout
    assert (second.base / "cluster.yaml").read_text() == (first.base / "cluster.yaml").read_text()
    assert (second.base / "cluster.yaml").stat().st_mode & 0o777 == 0o640, "it has a password"
    failed = config(first, "apply", "--yes", "--via", "false")
    assert (failed.returncode, "cannot copy the file there with 'false'" in failed.stderr) == (1, True)


# -- broken configurations ------------------------------------------------------------------------------

#: The change to good files, the report, and the repair. `{}`: the directory, `{own}`: the node's address.
BROKEN: dict[str, tuple[dict[str, str], str, str]] = {
    "wrong type": (
        {"ctdb.conf": "[cluster]\nleader timeout = soon\n"},
        "{}/ctdb.conf:2: ",
        "write a whole number",
    ),
    "out of range": ({"ctdb.conf": "[cluster]\nleader timeout = 0\n"}, "{}/ctdb.conf:2: ", "from 1 to"),
    "neither yes nor no": (
        {"ctdb.conf": "[legacy]\nstart as stopped = maybe\n"},
        "{}/ctdb.conf:2: ",
        "write true",
    ),
    "empty value": ({"ctdb.conf": "[cluster]\ncluster lock =\n"}, "{}/ctdb.conf:2: ", "leave the line out"),
    "open section": ({"ctdb.conf": "[cluster\n"}, "{}/ctdb.conf:1: ", "closing ']'"),
    "unknown option": (
        {"ctdb.conf": "[cluster]\nleader timeot = 5\n"},
        "{}/ctdb.conf:2: ",
        "'leader timeout'?",
    ),
    "unknown section": ({"ctdb.conf": "[clutser]\n"}, "{}/ctdb.conf:1: ", "'cluster'?"),
    "no such log level": ({"ctdb.conf": "[logging]\nlog level = LOUD\n"}, "{}/ctdb.conf:2: ", "write ERROR"),
    "no such log": ({"ctdb.conf": "[logging]\nlocation = file:/no/x\n"}, "{}/ctdb.conf:2: ", "create it"),
    "no such directory": (
        {"ctdb.conf": "[database]\nstate database directory = /no\n"},
        "{}/ctdb.conf:2: ",
        "create it or name another",
    ),
    "no such script": (
        {"ctdb.conf": "[event]\ndebug script = x.sh\n"},
        "{}/ctdb.conf:2: ",
        "scripts live in",
    ),
    "quorum needs a lock": (
        {"ctdb.conf": "[cluster]\nquorum = lock\n"},
        "{}/ctdb.conf:2: ",
        "set 'cluster lock'",
    ),
    "transport": ({"ctdb.conf": "[cluster]\ntransport = ib\n"}, "{}/ctdb.conf:2: ", "only 'tcp' exists"),
    "own address not listed": (
        {"ctdb.conf": "[cluster]\nnode address = 10.9.9.9\n"},
        "{}/ctdb.conf:2: [cluster] node address: cannot use node address '10.9.9.9'",
        "correct '[cluster] node address'",
    ),
    "no nodes": ({"nodes": ""}, "{}/nodes:1: ", "one on a line"),
    "host name as node": ({"nodes": "{own}\nnode2\n"}, "{}/nodes:2: ", "write the numeric address"),
    "node twice": ({"nodes": "{own}\n{own}\n"}, "{}/nodes:2: ", "each node has its own address"),
    "comment behind a node": ({"nodes": "{own} # first\n"}, "{}/nodes:1: ", "remove it"),
    "nodes out of order": (
        {"nodes": "10.9.9.9\n{own}\n"},
        "{}/nodes:2: node 0 runs at '{own}'",
        "keeps number",
    ),
    "node gone": (
        {"nodes": "#{own}\n10.9.9.9\n"},
        "{}/ctdb.conf:6: [cluster] node address: ",
        "correct '[cluster] node address'",
    ),
    "nodes of another kind": (
        {"nodes": "\xff\n"},
        "{}/nodes:1': byte 0xff is not UTF-8",
        "save the file as UTF-8",
    ),
    "nodes command fails": (
        {"ctdb.conf": "[cluster]\nnodes list = !/bin/false\n"},
        "{}/ctdb.conf:2: [cluster] nodes list: ",
        "exit status 1",
    ),
    "no prefix": ({"public_addresses": "192.0.2.1 lo\n"}, "{}/public_addresses:1: ", "ADDRESS/BITS"),
    "no interface": ({"public_addresses": "192.0.2.1/24\n"}, "{}/public_addresses:1: ", "INTERFACE"),
    "unknown interface": (
        {"public_addresses": "192.0.2.1/24 lo\n192.0.2.2/24 nosuch0\n"},
        "{}/public_addresses:2: there is no interface 'nosuch0'",
        "it has ",
    ),
    "address twice": (
        {"public_addresses": "192.0.2.1/24 lo\n192.0.2.1/24 lo\n"},
        "{}/public_addresses:2: ",
        "each address has one line",
    ),
    "private and public": (
        {"public_addresses": "{own}/8 lo\n"},
        "{}/public_addresses:1: cannot use public address '{own}'",
        "remove it from",
    ),
    "wrong prefix": ({"public_addresses": "192.0.2.1/33 lo\n"}, "{}/public_addresses:1: ", "from 0 to 32"),
    "unknown tunable": (
        {"ctdb.tunables": "MonitorIntervall=5\n"},
        "{}/ctdb.tunables:1: ",
        "'MonitorInterval'?",
    ),
    "tunable no number": ({"ctdb.tunables": "MonitorInterval=x\n"}, "{}/ctdb.tunables:1: ", "whole number"),
    "obsolete tunable": ({"ctdb.tunables": "LCP2PublicIPs=1\n"}, "{}/ctdb.tunables:1: ", "remove the line"),
    "tunable too large": (
        {"ctdb.tunables": "MonitorInterval=4294967296\n"},
        "{}/ctdb.tunables:1: ",
        "more than",
    ),
}


@pytest.mark.release
def test_every_broken_configuration_is_explained_and_the_cluster_continues(
    make: Cluster, config: Config
) -> None:
    (daemon,) = make()
    good = {
        "ctdb.conf": (daemon.base / "ctdb.conf").read_text(),
        "nodes": (daemon.base / "nodes").read_text(),
        "public_addresses": "192.0.2.1/24 lo\n",
        "ctdb.tunables": "MonitorInterval=30\n",
    }
    own = good["nodes"].strip()

    def write(files: dict[str, str]) -> None:
        for name, text in {**good, **files}.items():
            data = text.replace("{own}", own)
            (daemon.base / name).write_bytes(data.encode("latin-1"))

    write({})
    daemon.start()
    assert config(daemon, "check").returncode == 0
    before = config(daemon, "show", "--running").stdout
    for case, (files, where, fix) in BROKEN.items():
        write(files)
        done = config(daemon, "check")
        errors = [line for line in done.stdout.splitlines() if line.startswith("error: ")]
        named = [
            line
            for line in errors
            if where.format(daemon.base, own=own).replace("{}", str(daemon.base)) in line
        ]
        assert done.returncode == 1, case
        assert len(errors) == len(named) == 1, (case, errors)
        assert fix in named[0], (case, named)
        with daemon.connect() as connection:
            connection.control(Control.RELOAD_NODES_FILE)
            connection.control(Control.RELOAD_PUBLIC_IPS)
    write({})
    assert config(daemon, "show", "--running").stdout == before
    assert config(daemon, "check").returncode == 0


def test_an_unreadable_file_is_named(make: Cluster, config: Config) -> None:
    (daemon,) = make()
    for name in ("cluster.yaml", "nodes", "public_addresses", "ctdb.conf"):
        path = daemon.base / name
        kept = path.read_bytes() if path.exists() else None
        path.unlink(missing_ok=True)
        path.mkdir()
        done = config(daemon, "check", "--local")
        assert done.returncode == 1
        assert f"error: cannot read '{path}': Is a directory\n" in done.stdout
        path.rmdir()
        if kept is not None:
            path.write_bytes(kept)


def test_paths_of_tests_are_separate_from_the_hosts() -> None:
    assert Paths.from_environment(dict(os.environ)).cluster == Path("/etc/ctdbpy/cluster.yaml")


def test_a_running_daemon_restores_the_files_of_its_next_start(make: Cluster, config: Config) -> None:
    (daemon,) = make()
    cluster_file, key = daemon.base / "cluster.yaml", daemon.base / "cluster.key"
    key.write_text(f"00000010 {'10' * 32}\n")
    key.chmod(0o400)
    text = start_all([daemon])
    assert config(daemon, "restore-files").stdout == "no file had to be restored\n"

    key.unlink()
    cluster_file.write_text("nodes: [\n")
    wait_until(lambda: config(daemon, "check").stdout.count("config restore-files") == 2, "both are reported")
    restored = json.loads(config(daemon, "restore-files", as_json=True).stdout)["restored"]
    assert restored == [str(cluster_file), str(key)]
    assert cluster_file.read_text() == text and "10" * 32 in key.read_text()
    assert (daemon.base / "cluster.yaml.damaged").read_text() == "nodes: [\n"
    assert "restore-files" not in config(daemon, "check").stdout
