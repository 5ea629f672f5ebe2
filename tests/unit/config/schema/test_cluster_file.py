# SPDX-License-Identifier: GPL-3.0-or-later
"""cluster.yaml: its meaning for each node, and the messages about mistakes."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ctdbpy.config.cluster_settings import own_node
from ctdbpy.config.configuration import Configuration, cluster_problems, host_problems, load, load_cluster
from ctdbpy.config.parsing.values import QuorumSetting
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.cluster_file import ScriptOption
from ctdbpy.config.schema.nodes import ConfiguredNode
from ctdbpy.config.schema.public_addresses import ConfiguredAddress
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.config.yaml.writer import format_cluster
from ctdbpy.errors import ConfigError
from ctdbpy.wire.tunables import Tunables

WHOLE = """\
# Three nodes, of which the middle one has gone.
nodes:
  - number: 0
    name: alpha
    address: 127.0.0.1
  - {number: 1, deleted: true}
  - number: 3
    name: beta
    address: 127.0.0.4
    settings: {cluster: {leader capability: no}, logging: {log level: debug}}
    tunables: {MonitorInterval: 30}

cluster lock: /clusterfs/lock
quorum: lock

addresses:
  - address: 192.0.2.1/24
    interfaces: [eth0, eth1]
  - {address: "2001:db8::1/64", interfaces: eth0, nodes: [beta], home: 3}

settings:
  cluster: {leader timeout: 7, port: 4380}
  logging: {log level: INFO}

tunables:
  monitorinterval: 0x14

services:
  all: {CTDB_INIT_STYLE: debian}
  50.samba.script: {CTDB_SAMBA_SKIP_SHARE_CHECK: yes}
"""


def paths_at(base: Path) -> Paths:
    return Paths.from_environment({"CTDB_TEST_MODE": "yes", "CTDB_BASE": str(base)})


def configure(tmp_path: Path, text: str = WHOLE, number: int = 0) -> Configuration:
    return load_cluster(text, "cluster.yaml", paths_at(tmp_path), number=number)


def test_every_node_gets_its_own_settings(tmp_path: Path) -> None:
    first, last = configure(tmp_path), configure(tmp_path, number=3)
    assert (
        first.nodes
        == last.nodes
        == (
            ConfiguredNode(0, "127.0.0.1"),
            ConfiguredNode(1, "0.0.0.0", deleted=True),
            ConfiguredNode(2, "0.0.0.0", deleted=True),
            ConfiguredNode(3, "127.0.0.4"),
        )
    )
    assert [node.name for node in first.nodes] == ["alpha", "", "", "beta"]
    everywhere = ConfiguredAddress("192.0.2.1", 24, ("eth0", "eth1"))
    assert first.public_addresses == (everywhere,)
    assert last.public_addresses == (everywhere, ConfiguredAddress("2001:db8::1", 64, ("eth0",)))
    assert (first.settings.node_address, last.settings.node_address) == ("127.0.0.1", "127.0.0.4")
    assert (first.settings.leader_capability, last.settings.leader_capability) == (True, False)
    assert (first.settings.log_level, last.settings.log_level) == (5, 10)
    assert first.settings.lock == last.settings.lock == "/clusterfs/lock"
    assert (first.quorum, first.port, first.settings.leader_timeout_s) == (QuorumSetting.LOCK, 4380, 7)
    assert first.tunables == Tunables().replaced("MonitorInterval", 20)
    assert last.tunables == Tunables().replaced("MonitorInterval", 30)
    assert first.script_options == (
        ScriptOption("all", "CTDB_INIT_STYLE", "debian"),
        ScriptOption("50.samba", "CTDB_SAMBA_SKIP_SHARE_CHECK", "yes"),
    )
    assert first.home_nodes == (("2001:db8::1", 3),)
    assert first.warnings == ()


def test_an_existing_cluster_file_counts_and_the_log_names_the_ignored_files(tmp_path: Path) -> None:
    (tmp_path / "cluster.yaml").write_text(WHOLE)
    for name in ("nodes", "ctdb.conf", "script.options"):
        (tmp_path / name).write_text("")
    (tmp_path / "node").write_text("beta\n")
    configuration = load(paths_at(tmp_path))
    assert configuration.settings.node_address == "127.0.0.4"
    unread, options = configuration.warnings
    assert unread == (
        f"'{tmp_path}/cluster.yaml' is used; these files are not read: {tmp_path}/ctdb.conf, {tmp_path}/nodes"
    )
    assert f"'{tmp_path}/script.options' overrides 'services'" in options


def test_a_host_is_the_first_node_with_one_of_its_addresses(tmp_path: Path) -> None:
    file = read_cluster(WHOLE, "cluster.yaml")
    assert own_node(file, tmp_path / "node", lambda address: address == "127.0.0.4").number == 3
    with pytest.raises(
        ConfigError, match=r"none of the addresses 127\.0\.0\.1 \(line 3\), 127\.0\.0\.4 \(line 7\)"
    ):
        own_node(file, tmp_path / "node", lambda _address: False)
    (tmp_path / "node").write_text("1\n")
    with pytest.raises(
        ConfigError, match=r"node:1': '1' is not a node of 'cluster\.yaml'; write one of alpha, beta"
    ):
        own_node(file, tmp_path / "node")


def test_a_missing_interface_is_named_with_its_line(tmp_path: Path) -> None:
    problems = host_problems(configure(tmp_path, WHOLE.replace("eth0, eth1", "lo, nosuch0")))
    (problem,) = problems
    assert problem.startswith(
        "cluster.yaml:17: there is no interface 'nosuch0' for '192.0.2.1' on this host; it has "
    )


NODES = "nodes:\n- {number: 0, address: 127.0.0.1}\n- {number: 1, address: 127.0.0.2}\n"

WRONG = {
    "not yaml": ("nodes: [\n", "cluster.yaml:1': ", "'[' or '{' is not closed"),
    "a tab": ("nodes:\n\t- x\n", "cluster.yaml:2': there is a tab", "indent with spaces"),
    "an alias": (
        f"{NODES}tunables: &x {{}}\nservices: *x\n",
        "cluster.yaml:5': an alias",
        "write the value out",
    ),
    "two documents": (f"{NODES}---\n{NODES}", "cluster.yaml:4': ", "keep one of them"),
    "a key twice": (
        f"{NODES}quorum: none\nquorum: lock\n",
        "cluster.yaml:5': 'quorum' is on line 4 already",
        "",
    ),
    "a list as key": (f"{NODES}? [a]\n: b\n", "cluster.yaml:4': a list cannot be a name", ""),
    "a control character": (f"{NODES}quorum: \x01\n", "cluster.yaml:4': character #x0001", "remove it"),
    "too deep": ("[" * 5000, "cluster.yaml:1': ", "too deeply"),
    "only a text": (
        "hello\n",
        "cluster.yaml:1: the file: there is 'hello'; write names with values",
        "",
    ),
    "empty": ("", "cluster.yaml:1: it names no node", "list them under 'nodes'"),
    "unknown key": (
        f"{NODES}adresses: []\n",
        "cluster.yaml:4: the file: 'adresses' is not known",
        "did you mean 'addresses'?",
    ),
    "nodes no list": (
        "nodes: {a: b}\n",
        "cluster.yaml:1: 'nodes' has names with values; write a list",
        "after a '-'",
    ),
    "node no mapping": ("nodes: [10.0.0.1]\n", "cluster.yaml:1: a node: there is '10.0.0.1'", ""),
    "no number": ("nodes:\n- {address: 10.0.0.1}\n", "cluster.yaml:2: the node has no number", "'number: 0'"),
    "number wrong": (
        "nodes:\n- {number: -1, address: 10.0.0.1}\n",
        "cluster.yaml:2: '-1' is not a node number",
        "",
    ),
    "number large": (
        "nodes:\n- {number: 5000, address: 10.0.0.1}\n",
        "cluster.yaml:2: '5000' is not",
        "to 1023",
    ),
    "number twice": (
        NODES.replace("1,", "0,"),
        "cluster.yaml:3: node number 0 is used by the node on line 2",
        "",
    ),
    "address twice": (
        NODES.replace("0.2", "0.1"),
        "cluster.yaml:3: address '127.0.0.1' is used by the node on line 2",
        "",
    ),
    "name twice": (
        NODES.replace(", a", ", name: x, a"),
        "cluster.yaml:3: node name 'x' is used by the node on line 2",
        "each node has its own",
    ),
    "name of digits": (
        NODES.replace("1, a", "1, name: 7, a"),
        "cluster.yaml:3: '7' is not a name",
        "not digits alone",
    ),
    "host name": (
        NODES.replace("127.0.0.2", "node1"),
        "cluster.yaml:3: 'node1' is not valid",
        "numeric address",
    ),
    "address missing": ("nodes:\n- {number: 0}\n", "cluster.yaml:2: the node has no address", ""),
    "deleted wrong": (
        NODES.replace("1, a", "1, deleted: maybe, a"),
        "cluster.yaml:3: 'deleted': 'maybe'",
        "write yes or no",
    ),
    "prefix missing": (
        f"{NODES}addresses:\n- {{address: 192.0.2.1, interfaces: [lo]}}\n",
        "cluster.yaml:5: '192.0.2.1' is not valid: the prefix length is missing",
        "write ADDRESS/BITS",
    ),
    "interfaces missing": (
        f"{NODES}addresses:\n- {{address: 192.0.2.1/24}}\n",
        "cluster.yaml:5: 'interfaces' is missing",
        "",
    ),
    "public address twice": (
        (
            f"{NODES}addresses:\n- {{address: 192.0.2.1/24, interfaces: lo}}\n"
            "- {address: 192.0.2.1/25, interfaces: lo, nodes: [1]}\n"
        ),
        "cluster.yaml:6: '192.0.2.1' is on line 5 already for node 1",
        "",
    ),
    "private and public": (
        f"{NODES}addresses:\n- {{address: 127.0.0.2/8, interfaces: lo}}\n",
        "cluster.yaml:5: public address '127.0.0.2' is the private address of node 1",
        "remove one of them",
    ),
    "unknown node": (
        f"{NODES}addresses:\n- {{address: 192.0.2.1/24, interfaces: lo, nodes: [0, 2]}}\n",
        "cluster.yaml:5: there is no node '2'",
        "needs an entry",
    ),
    "a home that may not host": (
        f"{NODES}addresses:\n- {{address: 192.0.2.1/24, interfaces: lo, nodes: [0], home: 1}}\n",
        "cluster.yaml:5: an address has only one home",
        "",
    ),
    "nobody's address": (NODES.replace("127.0.0.2", "0.0.0.0"), "'0.0.0.0' is not valid: no host has", "own"),
    "a version that there never was": (f"version: one\n{NODES}", "cluster.yaml:1: version 'one'", "write 1"),
    "unknown section": (
        f"{NODES}settings: {{loging: {{}}}}\n",
        "cluster.yaml:4: settings: 'loging'",
        "'logging'?",
    ),
    "unknown setting": (
        f"{NODES}settings:\n  cluster:\n    leader timeot: 5\n",
        "cluster.yaml:6: settings of 'cluster': 'leader timeot' is not known",
        "did you mean 'leader timeout'?",
    ),
    "setting elsewhere": (
        f"{NODES}settings: {{cluster: {{recovery lock: /x}}}}\n",
        "cluster.yaml:4: 'recovery lock' is not allowed here",
        "at the top",
    ),
    "setting of wrong type": (
        f"{NODES}settings: {{cluster: {{leader timeout: [5]}}}}\n",
        "cluster.yaml:4: 'leader timeout' has a list; write one value",
        "",
    ),
    "setting with a wrong value": (
        f"{NODES}settings: {{cluster: {{leader timeout: 5 apples}}}}\n",
        "cluster.yaml:4: [cluster] leader timeout: '5 apples' is not valid",
        "write a time, such as 15, 15 s or 5 min",
    ),
    "another node's setting wrong": (
        NODES.replace("1, a", "1, settings: {logging: {log level: LOUD}}, a"),
        "cluster.yaml:3: [logging] log level: 'LOUD' is not valid",
        "",
    ),
    "directory missing": (
        f"{NODES}settings: {{database: {{state database directory: /no/such}}}}\n",
        "cluster.yaml:4: [database] state database directory: '/no/such' is not valid",
        "create it",
    ),
    "setting empty": (
        f"{NODES}cluster lock:\n",
        "cluster.yaml:4: 'cluster lock' has no value",
        "leave the line out",
    ),
    "fencing without a quorum": (
        f"{NODES}quorum: none\nsettings: {{cluster: {{fence command: /bin/true}}}}\n",
        "cluster.yaml:5: it needs a quorum, or both sides of a split cluster run it",
        "set 'cluster lock' or 'quorum' too",
    ),
    "quorum without a lock": (f"{NODES}quorum: lock\n", "cluster.yaml:4: quorum: 'lock' needs a lock", ""),
    "tunable unknown": (
        f"{NODES}tunables: {{MonitorIntervall: 5}}\n",
        "cluster.yaml:4: tunable 'MonitorIntervall': there is no such tunable",
        "did you mean 'MonitorInterval'?",
    ),
    "tunable no number": (
        f"{NODES}tunables: {{MonitorInterval: many}}\n",
        "cluster.yaml:4: tunable 'MonitorInterval': 'many' is not valid",
        "write a time, such as 15, 15 s or 5 min",
    ),
    "tunable twice": (
        f"{NODES}tunables: {{MonitorInterval: 5, monitorinterval: 6}}\n",
        "cluster.yaml:4: tunable 'MonitorInterval' is there already",
        "",
    ),
    "script wrong": (
        f"{NODES}services: {{samba: {{A: b}}}}\n",
        "cluster.yaml:4: 'samba' is not an event script",
        "",
    ),
    "variable wrong": (
        f"{NODES}services: {{all: {{A-B: c}}}}\n",
        "cluster.yaml:4: 'A-B' cannot be a variable",
        "",
    ),
    "variable of ours": (
        f"{NODES}services: {{all: {{CTDB_BASE: /x}}}}\n",
        "'CTDB_BASE' is set by the daemon",
        "",
    ),
    "two lines": (f'{NODES}services: {{all: {{A: "b\\nc"}}}}\n', "'A' has more than one line", ""),
}


@pytest.mark.parametrize("case", WRONG)
def test_a_mistake_is_reported_with_its_line(tmp_path: Path, case: str) -> None:
    text, where, fix = WRONG[case]
    with pytest.raises(ConfigError) as caught:
        configure(tmp_path, text)
    said = str(caught.value)
    assert said.startswith(("cannot read 'cluster.yaml:", "cannot load the ")), said
    assert where in said
    assert fix in said
    assert "\n" not in said, "one mistake, one message"


def test_all_mistakes_are_reported_at_once_in_order(tmp_path: Path) -> None:
    with pytest.raises(ConfigError) as caught:
        configure(tmp_path, f"{NODES}tunables: {{Nope: 1}}\nnonsense: 1\nsettings: {{cluster: 7}}\n")
    assert [line.rsplit("cluster.yaml:", 1)[1][0] for line in str(caught.value).split("\n")] == [
        "4",
        "5",
        "6",
    ]


def test_an_unreadable_file_does_not_count_as_missing(tmp_path: Path) -> None:
    (tmp_path / "cluster.yaml").mkdir()
    with pytest.raises(ConfigError, match=r"cannot read '.*cluster\.yaml': Is a directory"):
        load(paths_at(tmp_path))


pieces = st.sampled_from(
    [
        *("- ", ": ", "\n  ", "nodes:", "number: 0", "address: 10.0.0.1", "settings:", "é", "\x85"),
        *"[]{}:,-?&*!|>#%@'\"\n\t ~",
    ]
)


@given(st.lists(pieces, max_size=40).map("".join) | st.text(max_size=60))
def test_any_text_is_a_cluster_or_a_mistake_with_a_line(text: str) -> None:
    try:
        assert read_cluster(text, "f").nodes
    except ConfigError as error:
        assert re.search(r"'f:\d+'|f:\d+: ", str(error))


def test_the_documented_example_is_a_cluster(tmp_path: Path) -> None:
    document = Path(__file__).resolve().parents[4] / "docs/reference/configuration.md"
    text = document.read_text().partition("```yaml\n")[2].partition("```")[0]
    configuration = configure(tmp_path, text, number=3)
    assert configuration.settings.leader_capability is False
    assert [address.address for address in configuration.public_addresses] == ["192.0.2.10"]


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("port: 04379", ("port", 4379)),
        ("leader timeout: 010", ("leader_timeout_s", 10)),
        ("leader timeout: 5 min", ("leader_timeout_s", 300)),
        ("leader timeout: 2m", ("leader_timeout_s", 120)),
        ("leader capability: off", ("leader_capability", False)),
        ("leader capability: On", ("leader_capability", True)),
    ],
)
def test_settings_may_be_written_in_usual_ways(
    tmp_path: Path, written: str, meant: tuple[str, object]
) -> None:
    text = f"nodes: [{{number: 0, address: 127.0.0.1}}]\nsettings:\n  cluster: {{{written}}}\n"
    paths = Paths.from_environment({"CTDB_TEST_MODE": "1", "CTDB_BASE": str(tmp_path)})
    assert getattr(load_cluster(text, "c", paths).settings, meant[0]) == meant[1]


@pytest.mark.parametrize(
    ("written", "name", "number"),
    [
        ("MonitorInterval: 030", "MonitorInterval", 30),
        ("MonitorInterval: 1 min", "MonitorInterval", 60),
        ("EnableBans: no", "EnableBans", 0),
        ("HeartbeatInterval: 0.2 s", "HeartbeatInterval", 200),
        ("DBSizeWarn: 1 GB", "DBSizeWarn", 1_000_000_000),
        ("QueueBufferSize: 4k", "QueueBufferSize", 4096),
        ("QueueBufferSize: 0x400", "QueueBufferSize", 1024),
    ],
)
def test_tunables_may_be_written_in_usual_ways(written: str, name: str, number: int) -> None:
    text = f"nodes: [{{number: 0, address: 127.0.0.1}}]\ntunables: {{{written}}}\n"
    assert read_cluster(text, "c").tunables == ((name, number),)


@pytest.mark.parametrize("written", ["MonitorInterval: soon", "MonitorInterval: 500 ms", "EnableBans: 5 s"])
def test_an_invalid_quantity_is_refused_with_its_line(written: str) -> None:
    text = f"nodes: [{{number: 0, address: 127.0.0.1}}]\ntunables:\n  {written}\n"
    with pytest.raises(ConfigError, match=r"c:3: tunable '.*is not valid: "):
        read_cluster(text, "c")


def test_mistakes_in_different_settings_are_reported_at_once(tmp_path: Path) -> None:
    paths = Paths.from_environment({"CTDB_TEST_MODE": "1", "CTDB_BASE": str(tmp_path)})
    text = """\
nodes:
  - {number: 0, address: 10.0.0.1/24}
settings:
  cluster: {leader timeout: soon}
tunables: {EnableBans: perhaps}
addresses:
  - {address: 192.0.2.11/24, interfaces: [ens192x]}
"""
    told = "\n".join(cluster_problems(text, "c", paths))
    assert [f"c:{line}:" in told for line in (2, 4, 5, 7)] == [True] * 4, told


@pytest.mark.parametrize("written", ["[eth0, eth1]", "eth0 eth1", '"eth0,eth1"', '"eth0; eth1"'])
def test_several_interfaces_may_be_written_in_any_usual_way(written: str) -> None:
    text = f"{NODES}addresses:\n- {{address: 192.0.2.1/24, interfaces: {written}, nodes: '0 1'}}\n"
    (address,) = read_cluster(text, "cluster.yaml").addresses
    assert address.interfaces == ("eth0", "eth1")
    assert address.nodes == frozenset({0, 1})


def test_a_file_for_a_newer_release_has_one_mistake(tmp_path: Path) -> None:
    assert configure(tmp_path, f"version: 1\n{NODES}").nodes
    with pytest.raises(ConfigError) as caught:
        configure(tmp_path, f"version: 2\n{NODES}sites: [north, south]\nquorum: [sites]\n")
    assert str(caught.value) == (
        "cannot load the cluster file: cluster.yaml:1: the file has version 2, and this release reads "
        "version 1; upgrade ctdbpy here"
    )


def test_an_empty_file_does_not_make_a_host_the_first_node_without_a_name(tmp_path: Path) -> None:
    (tmp_path / "node").write_text("\n")
    with pytest.raises(ConfigError, match="write one of 0, 1"):
        own_node(read_cluster(NODES, "cluster.yaml"), tmp_path / "node")


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("- {number: 2, address: 127.0.0.3, fence: [{disk: /dev/sdb}]}", "write 'disk: yes'"),
        ("- {number: 2, address: 127.0.0.3, fence: [{agent: fence_virsh, trust status: yes}]}", "migration"),
        ("- {number: 2, address: 127.0.0.3, fence: [{command: /bin/off, trust status: maybe}]}", "not valid"),
        ("tunables: {RecBufferSizeLimit: 500.000}", "it may mean 500 or 500000"),
    ],
)
def test_a_value_in_a_likely_but_wrong_form_is_explained(line: str, said: str) -> None:
    with pytest.raises(ConfigError, match=f"file:4: .*{said}"):
        read_cluster(NODES + line, "file")


@pytest.mark.parametrize(
    ("device", "is_trusted"),
    [
        ("ipmi: 10.0.9.1, username: a, password file: /p", True),
        ("ipmi: 10.0.9.1, username: a, password file: /p, trust status: No", False),
        ("snmp: 10.0.9.1, outlet: 1, community file: /p", True),
        ("agent: /usr/sbin/fence_redfish", True),
        ("agent: fence_vmware_rest", True),
        ("agent: fence_vmware_soap", False),
        ("agent: fence_virsh", False),
        ("agent: fence_pve, options: {pve_node: a}", False),
        ("agent: fence_pve, options: {pve_node_auto: 1}", True),
        ("command: /bin/off, status: yes", False),
        ("command: /bin/off, trust status: yes", True),
        ("command: /usr/libexec/ctdb/ctdb_wait_for_pacemaker", True),
        ("command: /usr/libexec/ctdb/ctdb_wait_for_pacemaker, status: no", False),
        ("command: /usr/libexec/ctdb/ctdb_wait_for_pacemaker, trust status: no", False),
        ("command: /usr/libexec/ctdb/ctdb_fence_with_pacemaker, status: yes", False),
    ],
)
def test_only_devices_that_know_the_power_of_the_node_are_trusted(device: str, is_trusted: bool) -> None:
    file = read_cluster(f"{NODES}- {{number: 2, address: 127.0.0.3, fence: [{{{device}}}]}}", "file")
    for each in (file, read_cluster(format_cluster(file), "file")):
        assert each.nodes[2].fences[0][0].is_trusted is is_trusted
