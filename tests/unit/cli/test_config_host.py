# SPDX-License-Identifier: GPL-3.0-or-later
"""The findings of `ctdbctl config` about one host, without a daemon."""

from __future__ import annotations

import json
import re
from pathlib import Path

from tests.unit.cli.conftest import Run
from tests.unit.daemon.conftest import Cluster
from tests.unit.daemon.files.test_configuration import addresses_of, give_cluster_file


def test_programs_get_the_configuration_as_a_tree(run: Run, make: Cluster) -> None:
    (daemon,) = make(conf="[cluster]\nleader timeout = 7\n")
    where = {"CTDB_BASE": str(daemon.base), "CTDB_TEST_MODE": "1"}
    shown = json.loads(run("--json", "config", "show", **where).stdout)
    assert shown["[cluster] leader timeout"] == "7"
    file = shown["cluster_file"]
    assert file["settings"]["cluster"]["leader timeout"] == 7
    assert file["nodes"] == [{"number": 0, "address": (daemon.base / "nodes").read_text().strip()}]


def test_an_imported_file_with_a_password_is_not_readable_for_all(run: Run, make: Cluster) -> None:
    (daemon,) = make()
    (daemon.base / "script.options").write_text("SITE_PASSWORD=x\n")
    output = daemon.base / "imported.yaml"
    run("config", "import", "-o", str(output), CTDB_BASE=str(daemon.base), CTDB_TEST_MODE="1")
    assert "SITE_PASSWORD" in output.read_text()
    assert not output.stat().st_mode & 0o007


def test_damaged_copies_that_the_daemon_has_kept_are_named(run: Run, make: Cluster) -> None:
    (daemon,) = make()
    where = {"CTDB_BASE": str(daemon.base), "CTDB_TEST_MODE": "1"}
    directory = daemon.base / "var" / "persistent"
    directory.mkdir(parents=True)
    kept = directory / "passdb.tdb.0.corrupted.20260304050607.0Z"
    kept.write_bytes(bytes(2_500_000))
    said = run("config", "check", "--local", **where).stdout
    assert f"warning: 1 damaged copies of databases take 2.5 MB, for example '{kept}'" in said
    kept.unlink()
    assert "damaged" not in run("config", "check", "--local", **where).stdout


def test_nothing_is_asked_where_nothing_changes(run: Run, make: Cluster) -> None:
    (daemon,) = make()
    text = give_cluster_file(daemon, addresses_of(daemon))
    daemon.start()
    where = {"CTDB_BASE": str(daemon.base), "CTDB_TEST_MODE": "1"}
    assert text == (daemon.base / "cluster.yaml").read_text()
    done = run("config", "apply", socket=daemon.socket, **where)
    assert (done.returncode, done.stdout.splitlines()[0]) == (
        0,
        "every reachable node has this configuration",
    ), done.stderr


def test_a_cluster_key_and_passwords_that_cannot_be_used_are_named(run: Run, tmp_path: Path) -> None:
    (tmp_path / "cluster.key").write_text("half a key\n")
    (tmp_path / "cluster.key").chmod(0o400)
    (tmp_path / "secret").write_text("hush\n", encoding="utf-16")
    fence = f"[{{ipmi: 127.0.0.1, username: fencer, password file: {tmp_path}/secret}}]"
    nodes = f"nodes: [{{number: 0, address: 127.0.0.1, fence: {fence}}}]\n"
    (tmp_path / "cluster.yaml").write_text(f"quorum: majority\n{nodes}")
    where = {"CTDB_BASE": str(tmp_path), "CTDB_TEST_MODE": "1"}
    said = run("config", "check", "--local", **where).stdout
    assert f"error: cannot read '{tmp_path}/cluster.key:1'" in said
    # A directory stands for the cluster file in it.
    said = run("config", "check", "--local", str(tmp_path), **where).stdout
    assert f"password of a fence device from '{tmp_path}/secret': the file is UTF-16" in said


def test_mistakes_in_upstreams_files_hide_no_other_finding(run: Run, tmp_path: Path) -> None:
    (tmp_path / "ctdb.conf").write_text("[cluster]\nport = x\nleader timeot = 5\ncluster lock = !/no/such\n")
    (tmp_path / "nodes").write_text("# first floor\n127.0.0.1\nnas2\n")
    (tmp_path / "public_addresses").write_text("192.0.2.1 lo\n192.0.2.2/24 lo:1\n192.0.2.3/24 nosuch0\n")
    (tmp_path / "home_nodes").write_text("192.0.2.2\n")
    done = run("config", "check", "--local", str(tmp_path), CTDB_BASE=str(tmp_path), CTDB_TEST_MODE="1")
    found = re.findall(rf"^(\w+): .*?{re.escape(str(tmp_path))}/(\S+:\d)", done.stdout, re.MULTILINE)
    assert {place: level for level, place in found} == {
        **dict.fromkeys(("ctdb.conf:2", "ctdb.conf:3", "ctdb.conf:4", "nodes:3", "home_nodes:1"), "error"),
        **dict.fromkeys(("public_addresses:1", "public_addresses:3"), "error"),
        **dict.fromkeys(("nodes:1", "public_addresses:2"), "warning"),
    }
    assert done.stdout.endswith("7 mistakes, 2 warnings\n")


def test_warnings_about_a_given_file_name_no_other_cluster_file(run: Run, tmp_path: Path) -> None:
    for name in ("nodes", "script.options"):
        (tmp_path / name).touch()
    file = tmp_path / "new.yaml"
    file.write_text(
        "nodes: [{number: 0, address: 127.0.0.1}]\naddresses: [{address: 192.0.2.1/24, interfaces: 'lo:1'}]\n"
    )
    said = run("config", "check", "--local", str(file), CTDB_BASE=str(tmp_path), CTDB_TEST_MODE="1").stdout
    assert "cluster.yaml" not in said
    assert f"once this cluster file is applied, these files are not read: {tmp_path}/nodes\n" in said
    assert f"warning: {file}:2: 'lo:1' is a label, not an interface: '192.0.2.1' is put on lo" in said
