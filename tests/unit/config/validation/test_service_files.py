# SPDX-License-Identifier: GPL-3.0-or-later
"""Mistakes in files that only event scripts and services read."""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.config.configuration import load_cluster, load_files
from ctdbpy.config.paths import Paths
from ctdbpy.config.validation.service_files import FileProblem, check_service_files

ISCSI = """\
targets:
  - name: iqn.2024-01.org.example:disk
    address: {address}
    initiators: iqn.2024-01.org.example:host
    luns: [{{number: 1, file: /clusterfs/disk}}]
"""


@pytest.fixture
def paths(tmp_path: Path) -> Paths:
    """Valid files of a node."""
    (tmp_path / "nodes").write_text("10.0.0.1\n10.0.0.2\n")
    (tmp_path / "public_addresses").write_text("192.0.2.1/24 eth0\n")
    (tmp_path / "events" / "legacy").mkdir(parents=True)
    (tmp_path / "nfs-checks.d").mkdir()
    return Paths.from_environment({"CTDB_TEST_MODE": "1", "CTDB_BASE": str(tmp_path)})


def remarks(paths: Paths) -> list[FileProblem]:
    return list(check_service_files(paths, None, load_files(paths)))


def mistakes(paths: Paths) -> list[str]:
    """The mistakes, without the file's name."""
    return [each.text.removeprefix(f"{paths.etc}/") for each in remarks(paths) if each.is_error]


@pytest.mark.parametrize(
    "text",
    [
        "",
        "# caf\u00e9\nCTDB_NFS_THREADS=16 # many\nexport CTDB_SAMBA_SKIP_SHARE_CHECK=Yes\n",
        "CTDB_NFS_THREADS=16\r\nCTDB_NFS_SERVER='kernel'\r\n",
        "\ufeffCTDB_NFS_THREADS=16",
        "CTDB_NFS_THREADS=16; CTDB_NFS_SERVER=kernel\nCTDB_NFS_LOCK_PORT=1 CTDB_NFS_MOUNT_PORT=2\n",
        '[ -f /x ] && CTDB_NFS_THREADS=16\nif true; then\n  CTDB_NFS_THREADS="$(nproc)"\nfi\n',
        "CTDB_NFS_SERVER_NAMES=\nCTDB_NFS_STATE_MNT=/x\nMINE=1 command\n",
    ],
)
def test_options_in_valid_shell_syntax_are_accepted(paths: Paths, text: str) -> None:
    paths.script_options.write_text(text, newline="")
    assert remarks(paths) == []
    paths.script_options.write_bytes("# caf\u00e9\nCTDB_NFS_THREADS=16\n".encode("latin-1"))
    assert remarks(paths) == []


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("CTDB_MONITOR_LOAD = 500", "the shell allows no spaces around '='; write CTDB_MONITOR_LOAD=500"),
        ("CTDB_MONITOR_LOAD= 500", "the shell allows no spaces around '='; write CTDB_MONITOR_LOAD=500"),
        (
            "CTDB_MONITOR_FILESYSTEM_USAGE=/var:80 /:90",
            "something follows the value; put quotes around all of it",
        ),
        ("CTDB_MONITOR_LOAD=much", "CTDB_MONITOR_LOAD='much' is not valid: it must be WARN[:UNHEALTHY]"),
        ("CTDB_NFS_SERVER_NAMES=\u201cnas\u201d", 'the quote \u201c is part of the value; write " instead'),
        ("CTDB_NFS_SERVER_NAMES='nas", "the shell cannot read it, so no event script runs: "),
    ],
)
def test_a_line_with_another_meaning_for_the_shell_is_a_mistake(paths: Paths, line: str, reason: str) -> None:
    paths.script_options.write_text(f"# ours\n{line}\n")
    (only,) = mistakes(paths)
    assert only.startswith("script.options:")
    assert reason in only


def test_an_option_that_no_script_reads_causes_a_warning(paths: Paths) -> None:
    own = paths.event_scripts / "50.samba.options"
    own.write_text("CTDB_SAMBA_SKIP_SHARE_CHEK=yes\nCTDB_OF_MINE=1\n")
    (paths.event_scripts / "99.mine.script").write_text('echo "$CTDB_OF_MINE"\n')
    (only,) = remarks(paths)
    assert not only.is_error
    assert only.text.startswith(f"{own}:1: 'CTDB_SAMBA_SKIP_SHARE_CHEK' has no effect: ")


def test_options_in_the_cluster_file_are_checked(paths: Paths) -> None:
    text = "nodes: [{number: 0, address: 127.0.0.1}]\nservices:\n  all: {CTDB_NFS_THREADS: many}\n"
    found = load_cluster(text, "cluster.yaml", paths)
    (only,) = check_service_files(paths, found.cluster, found)
    assert only.text == (
        "cluster.yaml:3: CTDB_NFS_THREADS='many' is not valid: it must be a whole number from 1 to 10000"
    )


def test_options_for_a_missing_script_cause_a_warning(paths: Paths) -> None:
    brought = paths.data / "events" / "legacy"
    brought.mkdir(parents=True)
    (brought / "50.samba.script").touch()
    (paths.event_scripts / "99.mine.script").touch()
    for script in ("50.samba", "99.mine"):
        (paths.event_scripts / f"{script}.options").write_text("MINE=1\n")
    assert remarks(paths) == []
    own = paths.event_scripts / "50.smb.options"
    own.write_text("MINE=1\n")
    (only,) = remarks(paths)
    assert only == FileProblem(f"{own}:1: there is no event script '50.smb'; did you mean '50.samba'?", False)


def test_checks_of_nfs_are_checked(paths: Paths) -> None:
    directory = paths.etc / "nfs-checks.d"
    (directory / "20.nfs.check").write_text('\ufeffversion = "3"\r\nunhealthy_after=2\r\n')
    (directory / "50.rquotad.check").write_text('service_start_cmd="$CTDB_NFS_CALLOUT start rquotad"\n')
    (directory / "60.ganesha.check").write_text('service_check_cmd="$CTDB_NFS_CALLOUT check nfs"\n')
    assert remarks(paths) == []
    (directory / "20.nfs.check").write_text("versoin=3\nunhealthy_after=soon\n")
    unknown = f"cannot load the NFS checks: {directory}/20.nfs.check:1: 'versoin=3' is not valid: "
    assert mistakes(paths) == [
        f"{unknown}'versoin' is unknown",
        "nfs-checks.d/20.nfs.check:2: 'unhealthy_after=soon' is not valid: it must be a whole number",
    ]
    (directory / "20.nfs.check").write_text('service_stop_cmd="stop\u00a0nfs"\n')
    assert "it has a character that only looks like a space" in mistakes(paths)[0]
    (directory / "20.nfs.check").rename(directory / "nfs.check")
    (only,) = remarks(paths)
    assert only == FileProblem(
        f"'{directory}/nfs.check' is not read: its name must be NN.SERVICE.check", False
    )


def test_targets_of_iscsi_are_checked(paths: Paths) -> None:
    file = paths.etc / "iscsi.yaml"
    file.write_text(ISCSI.format(address="192.0.2.1"))
    assert remarks(paths) == []
    file.write_text(ISCSI.format(address="192.0.2.2"))
    (only,) = remarks(paths)
    assert "is at '192.0.2.2', which is none of the public addresses in" in only.text
    file.write_text(ISCSI.format(address="nas"))
    assert "iscsi.yaml:3: 'nas' is not valid" in mistakes(paths)[0]
    paths.script_options.write_text("CTDB_ISCSI_TARGETS=/no/such\n")
    assert mistakes(paths) == ["cannot read CTDB_ISCSI_TARGETS='/no/such': No such file or directory"]


def test_files_named_by_options_are_checked(paths: Paths) -> None:
    # Paths as in files that were copied from /etc/ctdb.
    paths.script_options.write_text(
        "CTDB_NATGW_NODES=/etc/ctdb/natgw_nodes\nCTDB_PER_IP_ROUTING_CONF=$CTDB_BASE/routes\n"
    )
    (paths.etc / "natgw_nodes").write_text("10.0.0.1\n10.0.0.2 follower-only\n")
    (paths.etc / "routes").write_text("192.0.2.1 0.0.0.0/0 192.0.2.254\n")
    assert remarks(paths) == []
    (paths.etc / "natgw_nodes").write_text("10.0.0.3\n")
    (paths.etc / "routes").write_text("192.0.2.1\n")
    assert mistakes(paths) == [
        "natgw_nodes: '10.0.0.3' is not a node's private address",
        f"cannot use line 1 of '{paths.etc}/routes': '192.0.2.1' is no 'ADDRESS NETWORK/BITS [GATEWAY]'",
    ]


def test_a_home_without_effect_causes_a_warning(paths: Paths) -> None:
    paths.home_nodes.write_text("192.0.2.1 1\n")
    assert remarks(paths) == []
    paths.home_nodes.write_text("192.0.2.1 7\n192.0.2.9 0\n")
    first, second = remarks(paths)
    assert first == FileProblem(
        f"{paths.home_nodes}:1: '192.0.2.1' has its home at node 7, and there is no such node", False
    )
    assert second.text.startswith(f"{paths.home_nodes}:2: '192.0.2.9' is not a public address")
