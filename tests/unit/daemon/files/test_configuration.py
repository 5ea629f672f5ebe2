# SPDX-License-Identifier: GPL-3.0-or-later
"""A daemon starts from a cluster file, checks another one while it runs, and keeps that if it is valid."""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.config.configuration import load
from ctdbpy.config.facts import changes, parse_facts
from ctdbpy.config.paths import Paths
from ctdbpy.core.effects import InspectConfiguration
from ctdbpy.daemon.files.configuration import ConfigurationFiles, to_core_nodes
from ctdbpy.diagnosis.configuration.comparison import reported_warnings
from ctdbpy.wire.controls import Control
from ctdbpy.wire.link_security import LinkStates
from ctdbpy.wire.structures import (
    ConfigurationOperation,
    ConfigurationReport,
    ConfigurationRequest,
    NodeMap,
    TunableValue,
)
from tests.unit.daemon.conftest import PATIENT_NODE, Cluster, Daemon, wait_until

SCRIPT = """\
#!/bin/sh
echo "${0##*/} $1 $CTDB_OPTION_A $CTDB_OPTION_B" >>"$CTDB_BASE/said"
"""


def give_cluster_file(daemon: Daemon, addresses: list[str], rest: str = "") -> str:
    """Use a cluster file instead of upstream's files. Returns its text."""
    patient = PATIENT_NODE if len(addresses) > 1 else ""
    text = "nodes:\n" + "".join(
        f"- {{number: {number}, address: {address}{patient}}}\n" for number, address in enumerate(addresses)
    )
    text += (
        f"settings:\n  logging: {{location: 'file:{daemon.base}/log', log level: DEBUG}}\n"
        f"  cluster: {{port: {daemon.port}}}\n{rest}"
    )
    (daemon.base / "cluster.yaml").write_text(text)
    (daemon.base / "node").write_text(f"{daemon.pnn}\n")
    (daemon.base / "ctdb.conf").write_text("[logging]\nlog level = this is not read\n")
    return text


def addresses_of(daemon: Daemon) -> list[str]:
    return (daemon.base / "nodes").read_text().split()


def configure(
    daemon: Daemon, action: ConfigurationOperation = ConfigurationOperation.READ, text: str = ""
) -> ConfigurationReport:
    with daemon.connect() as connection:
        report: ConfigurationReport = connection.ask(Control.CONFIGURE, ConfigurationRequest(action, text))
    return report


@pytest.mark.release
def test_it_starts_from_the_cluster_file_and_names_the_files_that_it_ignores(make: Cluster) -> None:
    (daemon,) = make()
    give_cluster_file(daemon, addresses_of(daemon), "tunables: {MonitorInterval: 33}\n")
    daemon.start()
    daemon.wait_log(r"cluster\.yaml' is used; these files are not read: .*ctdb\.conf, .*nodes\n")
    with daemon.connect() as connection:
        assert connection.ask(Control.GET_TUNABLE, "MonitorInterval") == 33
    report = configure(daemon)
    assert (report.problems, report.source) == ("", f"{daemon.base}/cluster.yaml")
    assert report.running == report.found
    assert abs(report.wall_us - (daemon.base / "log").stat().st_mtime_ns / 1000) < 60_000_000


@pytest.mark.release
def test_nodes_of_the_cluster_file_form_a_cluster(make: Cluster) -> None:
    daemons = make(2)
    for daemon in daemons:
        give_cluster_file(daemon, addresses_of(daemon))
        daemon.spawn()
    for daemon in daemons:
        daemon.wait_serving()
    for daemon in daemons:
        with daemon.connect() as connection:
            assert connection.pnn == daemon.pnn
            nodemap: NodeMap = connection.ask(Control.GET_NODEMAP)
        assert [node.address.host for node in nodemap.nodes] == addresses_of(daemon)


@pytest.mark.release
def test_a_file_is_kept_only_if_it_is_valid(make: Cluster) -> None:
    (daemon,) = make()
    own = addresses_of(daemon)
    text = give_cluster_file(daemon, own)
    daemon.start()
    path = daemon.base / "cluster.yaml"
    unknown_interface = f"addresses:\n- {{address: {own[0]}0/8, interfaces: nosuch0}}\n"
    wrong = {
        text.replace("port:", "prt:"): "did you mean 'port'?",
        text.replace(own[0], "192.0.2.77"): f"node 0 runs at '{own[0]}', not '192.0.2.77'",
        text.replace("number: 0", "number: 1"): "it has no node 0, which is this one",
        text + unknown_interface: "there is no interface 'nosuch0'",
        b"\xff".decode(errors="surrogateescape"): "it is not UTF-8",
        "x" * ((1 << 20) + 1): "it is larger than",
    }
    for candidate, why in wrong.items():
        report = configure(daemon, ConfigurationOperation.STORE, candidate)
        assert why in report.problems
        assert report.found == ""
        assert path.read_text() == text
    better = text + "tunables: {MonitorInterval: 44}\n"
    checked = configure(daemon, ConfigurationOperation.CHECK, better)
    assert (checked.problems, path.read_text()) == ("", text)
    changed = list(changes(parse_facts(checked.running), parse_facts(checked.found)))
    assert changed[:-1] == [("tunable MonitorInterval", "15", "44")]
    assert changed[-1][0] == "configuration"
    assert configure(daemon, ConfigurationOperation.STORE, better).problems == ""
    assert path.read_text() == better
    assert Path(f"{path}.old").read_text() == text
    assert path.stat().st_mode & 0o777 == 0o644
    assert [each.name for each in daemon.base.iterdir() if each.name.startswith(".cluster")] == []


@pytest.mark.release
def test_the_running_configuration_is_reported(make: Cluster) -> None:
    (daemon,) = make()
    give_cluster_file(daemon, addresses_of(daemon))
    daemon.start()
    with daemon.connect() as connection:
        connection.ask(Control.SET_DEBUG, 3)
        connection.ask(Control.SET_TUNABLE, TunableValue("MonitorInterval", 44))
    report = configure(daemon)
    assert list(changes(parse_facts(report.found), parse_facts(report.running))) == [
        ("[logging] log level", "DEBUG", "NOTICE"),
        ("tunable MonitorInterval", "15", "44"),
    ]


@pytest.mark.release
def test_a_node_that_is_missing_keeps_its_number(make: Cluster) -> None:
    first, second = make(2)
    own, other = addresses_of(first)
    text = give_cluster_file(first, [own, other])
    give_cluster_file(second, [own, other])
    first.start()
    without = text.replace(f"- {{number: 1, address: {other}{PATIENT_NODE}}}\n", "")
    assert (
        "keep '- {number: 1, deleted: true}'"
        in configure(first, ConfigurationOperation.CHECK, without).problems
    )
    deleted = text.replace(f"address: {other}{PATIENT_NODE}", "deleted: true")
    assert configure(first, ConfigurationOperation.STORE, deleted).problems == ""
    with first.connect() as connection:
        connection.ask(Control.RELOAD_NODES_FILE)
        nodemap: NodeMap = connection.ask(Control.GET_NODEMAP)
    assert [node.address.host for node in nodemap.nodes] == [own, "0.0.0.0"]


@pytest.mark.release
def test_scripts_get_their_options_and_new_ones_without_a_restart(make: Cluster) -> None:
    (daemon,) = make()
    scripts = daemon.base / "events" / "legacy"
    scripts.mkdir(parents=True)
    for name in ("10.one", "20.two"):
        (scripts / f"{name}.script").write_text(SCRIPT)
        (scripts / f"{name}.script").chmod(0o755)
    services = "services:\n  all: {CTDB_OPTION_A: yes}\n  20.two: {CTDB_OPTION_B: 'a b'}\n"
    text = give_cluster_file(daemon, addresses_of(daemon), services + "tunables: {MonitorInterval: 1}\n")
    daemon.start()
    said = daemon.base / "said"
    wait_until(lambda: "20.two.script monitor yes a b\n" in said.read_text(), "scripts were told")
    assert "10.one.script monitor yes \n" in said.read_text()
    assert "CTDB_OPTION_A=yes\n" in (daemon.base / "run" / "script.options").read_text()
    assert configure(daemon, ConfigurationOperation.STORE, text.replace("'a b'", "c")).problems == ""
    wait_until(lambda: "20.two.script monitor yes c\n" in said.read_text(), "scripts were told anew")


@pytest.mark.release
def test_a_node_with_upstreams_files_can_change_to_the_cluster_file(make: Cluster) -> None:
    (daemon,) = make()
    daemon.start()
    own = addresses_of(daemon)
    assert configure(daemon).source == str(daemon.base)
    text = f"nodes:\n- {{number: 0, address: {own[0]}}}\n- {{number: 1, address: 127.255.255.1}}\n"
    text += f"settings: {{cluster: {{port: {daemon.port}}}}}\n"
    report = configure(daemon, ConfigurationOperation.STORE, text)
    assert report.problems == ""
    assert "is applied, these files are not read" in report.notes
    assert configure(daemon).source == f"{daemon.base}/cluster.yaml"
    with daemon.connect() as connection:
        connection.ask(Control.RELOAD_NODES_FILE)
        nodemap: NodeMap = connection.ask(Control.GET_NODEMAP)
    assert len(nodemap.nodes) == 2


def test_a_node_is_reported_if_its_heartbeats_do_not_arrive(tmp_path: Path) -> None:
    text = "nodes: [{number: 0, address: 127.0.0.1}, {number: 1, address: 127.0.0.2}]\n"
    (tmp_path / "cluster.yaml").write_text(text)
    paths = Paths.from_environment({"CTDB_TEST_MODE": "1", "CTDB_BASE": str(tmp_path)})
    running = load(paths, number=0)
    files = ConfigurationFiles(paths, running, 0, lambda _options: None, lambda _setting: None, LinkStates)
    read = (ConfigurationOperation.READ, "", to_core_nodes(running.nodes), (), running.tunables, 3)
    assert "heartbeats" not in files.inspect(InspectConfiguration(1, *read)).notes
    notes = files.inspect(InspectConfiguration(2, *read, without_heartbeats=(1,))).notes
    assert "no heartbeats arrive from node 1 (127.0.0.2)" in notes
    assert f"UDP port {running.port} is blocked" in notes


def test_a_stored_value_below_its_floor_is_reported_and_not_used(make: Cluster) -> None:
    (daemon,) = make()
    text = give_cluster_file(daemon, addresses_of(daemon), "tunables: {StallLimit: 5}\n")
    daemon.start()
    told = "tunable 'StallLimit' is ignored"
    with daemon.connect() as connection:
        assert connection.ask(Control.GET_TUNABLE, "StallLimit") == 2000
        assert any(told in each.text for each in reported_warnings(connection))
        assert told in configure(daemon, ConfigurationOperation.STORE, f"{text}# again\n").problems
        assert (daemon.base / "cluster.yaml").read_text() == text
        assert configure(daemon, ConfigurationOperation.STORE, text.replace(": 5}", ": 5s}")).problems == ""
        assert not any(told in each.text for each in reported_warnings(connection))


@pytest.mark.release
def test_a_broken_cluster_file_stops_the_start(make: Cluster) -> None:
    (daemon,) = make()
    give_cluster_file(daemon, addresses_of(daemon), "nonsense: 1\n")
    status, errors = daemon.refusal()
    assert status == 1
    assert f"{daemon.base}/cluster.yaml:6: the file: 'nonsense' is not known" in errors
