# SPDX-License-Identifier: GPL-3.0-or-later
"""Configuration files from before Samba 4.9 are found, named and converted."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from ctdbpy.config.configuration import load_files
from ctdbpy.config.importer import import_files
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.old_names import migration_hint

OLD = """\
# Options to ctdbd, read by ctdbd_wrapper(1)
CTDB_RECOVERY_LOCK="/clusterfs/.ctdb/reclock"   # on the shared disk
CTDB_NODES=/etc/ctdb/nodes
export CTDB_MANAGES_SAMBA=yes
CTDB_MANAGES_NFS=no
CTDB_MANAGED_SERVICES="winbind vsftpd"
CTDB_CAPABILITY_RECMASTER=no
CTDB_CAPABILITY_LMASTER=yes
CTDB_DEBUGLEVEL=INFO
CTDB_SAMBA_SKIP_SHARE_CHECK=yes
CTDB_SET_KeepaliveLimit=3
CTDB_SET_DisableIPFailover=1
CTDB_MAX_OPEN_FILES=10000
if [ -x /bin/true ]; then ulimit -c 0; fi
"""


@pytest.fixture
def paths(tmp_path: Path) -> Paths:
    (tmp_path / "nodes").write_text("10.0.0.1\n10.0.0.2\n")
    paths = Paths.from_environment({"CTDB_TEST_MODE": "1", "CTDB_BASE": str(tmp_path)})
    return replace(paths, nodes=str(tmp_path / "nodes"))


@pytest.mark.parametrize("place", ["ctdbd.conf", "sysconfig/ctdb", "default/ctdb"])
def test_settings_of_an_old_file_are_converted(paths: Paths, place: str) -> None:
    old = paths.etc / place
    old.parent.mkdir(exist_ok=True)
    old.write_bytes(b"\xef\xbb\xbf" + OLD.replace("\n", "\r\n").encode())
    imported = import_files(paths, "cluster.yaml")
    settings = {(each.section, each.option): each.text for each in imported.file.settings}
    assert settings == {
        ("cluster", "cluster lock"): "/clusterfs/.ctdb/reclock",
        ("cluster", "leader capability"): "false",
        ("failover", "disabled"): "true",
        ("logging", "log level"): "INFO",
    }
    assert dict(imported.file.tunables) == {"KeepaliveLimit": 3}
    assert [(each.name, each.value) for each in imported.file.services] == [
        ("CTDB_SAMBA_SKIP_SHARE_CHECK", "yes")
    ]
    enabled = [note for note in imported.notes if "script enable" in note]
    assert [any(name in note for note in enabled) for name in ("50.samba", "49.winbind", "40.vsftpd")] == [
        True,
        True,
        True,
    ]
    assert not any("60.nfs" in note for note in enabled)
    (left_out,) = imported.skipped
    assert left_out.endswith(
        "ctdb:13: CTDB_MAX_OPEN_FILES='10000' is ignored: limits of the daemon are set in its systemd unit"
    ) or left_out.startswith(f"{paths.etc}/ctdbd.conf:13: ")


def test_an_old_file_alone_causes_a_warning(paths: Paths) -> None:
    (paths.etc / "ctdbd.conf").write_text(OLD)
    (warning,) = (line for line in load_files(paths).warnings if "ctdbd.conf" in line)
    assert "before Samba 4.9" in warning
    assert "config import" in warning


def test_an_old_file_is_ignored_beside_the_present_one(paths: Paths) -> None:
    (paths.etc / "ctdbd.conf").write_text(OLD)
    paths.conf.write_text("[cluster]\ncluster lock = /clusterfs/new\n")
    assert not any("ctdbd.conf" in line for line in load_files(paths).warnings)
    (lock,) = import_files(paths, "cluster.yaml").file.settings
    assert lock.text == "/clusterfs/new"


def test_a_file_with_only_comments_is_no_configuration(paths: Paths) -> None:
    """Debian's package leaves a ctdb.conf with comments, and a default/ctdb without variables."""
    paths.conf.write_text("# See ctdb.conf(5)\n[cluster]\n\t# cluster lock =\n")
    (paths.etc / "default").mkdir()
    (paths.etc / "default/ctdb").write_text("# ulimit -n 10000\n")
    assert not any("default/ctdb" in line for line in load_files(paths).warnings)


@pytest.mark.parametrize(
    ("name", "today"),
    [
        ("recmaster capability", "'[cluster] leader capability'"),
        ("CTDB_RECOVERY_LOCK", "'[cluster] cluster lock'"),
        ("CTDB_NOSETSCHED", "'[legacy] realtime scheduling = false'"),
        ("CTDB_SET_MonitorInterval", "'MonitorInterval' in ctdb.tunables"),
        ("CTDB_SET_DisableIPFailover", "'[failover] disabled = true'"),
        ("CTDB_MANAGES_SAMBA", "script enable 50.samba"),
        ("CTDB_SAMBA_CHECK_PORTS", "script.options"),
    ],
)
def test_a_warning_about_an_old_name_has_the_present_one(name: str, today: str) -> None:
    assert today in migration_hint(name)


def test_an_option_that_never_existed_gets_no_advice() -> None:
    assert migration_hint("colour") == ""


@pytest.mark.parametrize(
    "line",
    [
        'CTDB_RECOVERY_LOCK="$SHARED/lock"',
        "CTDB_RECOVERY_LOCK = /clusterfs/lock",
        "[ -d /clusterfs ] && CTDB_RECOVERY_LOCK=/clusterfs/lock",
        ". /clusterfs/ctdb.common",
    ],
)
def test_a_line_that_needs_a_shell_is_not_dropped_in_silence(paths: Paths, line: str) -> None:
    (paths.etc / "ctdbd.conf").write_text(f"CTDB_DEBUGLEVEL=INFO\n{line}\n")
    (left_out,) = import_files(paths, "cluster.yaml").skipped
    assert f"ctdbd.conf:2: '{line}' is ignored: " in left_out


def test_a_stale_nodes_file_does_not_win_in_silence(paths: Paths) -> None:
    (paths.etc / "shared").write_text("10.0.0.7\n")
    (paths.etc / "ctdbd.conf").write_text("CTDB_NODES=$CTDB_BASE/shared\n")
    (left_out,) = import_files(paths, "cluster.yaml").skipped
    assert left_out.startswith(f"CTDB_NODES='{paths.etc}/shared' is ignored: ")


@pytest.mark.parametrize(
    ("content", "cause"),
    [(b"DeterministicIPs=1\n", "'IPAllocAlgorithm=0'"), ("NoIPFailback=1\n".encode("utf-16"), "UTF-16")],
)
def test_tunables_that_are_left_out_beside_an_old_file_count(
    paths: Paths, content: bytes, cause: str
) -> None:
    (paths.etc / "ctdbd.conf").write_text("CTDB_DEBUGLEVEL=INFO\n")
    paths.tunables.write_bytes(content)
    (left_out,) = import_files(paths, "cluster.yaml").skipped
    assert cause in left_out
