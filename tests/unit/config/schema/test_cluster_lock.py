# SPDX-License-Identifier: GPL-3.0-or-later
"""A text that is not a usable cluster lock is not accepted as one."""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.config.configuration import (
    Configuration,
    host_problems,
    host_warnings,
    load,
    load_cluster,
    load_files,
)
from ctdbpy.config.parsing.values import QuorumSetting
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema import cluster_lock
from ctdbpy.config.schema.mounts import Mount
from ctdbpy.config.schema.settings import load_ctdb_conf
from ctdbpy.errors import ConfigError

NODES = "nodes:\n- {number: 0, address: 127.0.0.1}\n- {number: 1, address: 127.0.0.2}\n"
OWN = Mount("/", "ext4", "/dev/sda1")


def from_yaml(tmp_path: Path, lock: str) -> Configuration:
    paths = Paths.from_environment({"CTDB_TEST_MODE": "1", "CTDB_BASE": str(tmp_path)})
    return load_cluster(f"{NODES}cluster lock: {lock}\n", "cluster.yaml", paths)


def from_conf(tmp_path: Path, data: bytes) -> tuple[str | None, tuple[str, ...]]:
    (tmp_path / "ctdb.conf").write_bytes(data)
    settings, warnings = load_ctdb_conf(tmp_path / "ctdb.conf")
    return settings.lock, warnings


@pytest.mark.parametrize("text", ["none", "None", "null", "~", "no", "NO", "off", "false", '"none"'])
def test_none_means_no_lock(tmp_path: Path, text: str) -> None:
    found = from_yaml(tmp_path, text)
    assert (found.settings.lock, found.quorum) == (None, QuorumSetting.NONE)
    assert any("nothing prevents split brain" in line for line in found.warnings)
    if '"' not in text:
        conf = f"[cluster]\nrecovery lock = /old\ncluster lock = {text}\n"
        assert from_conf(tmp_path, conf.encode())[0] is None, "and the old name does not count"


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("!/usr/libexec/lock ceph client.admin pool lock", "begins with '!' needs quotes"),
        ("!/bin/lock", "begins with '!' needs quotes"),
        ("!/bin/lock /cluster/lock", "begins with '!' needs quotes"),
        ("clusterfs/lock", "does not begin with '/'"),
        ("\u201c/cluster/lock\u201d", "the quote \u201c would be part of the name"),
        ("'\"/cluster/lock\"'", 'the quote " would be part of the name'),
        ('"!"', "there is no program after the '!'"),
        ("", "'cluster lock' has no value"),
        ("/cluster\u00a0/lock", "a non-breaking space"),
    ],
)
def test_a_cluster_file_has_a_lock_or_a_mistake(tmp_path: Path, text: str, problem: str) -> None:
    path = tmp_path / "cluster.yaml"
    path.write_text(f"{NODES}cluster lock: {text}\n")
    with pytest.raises(ConfigError) as raised:
        load(Paths.from_environment({"CTDB_TEST_MODE": "1", "CTDB_BASE": str(tmp_path)}))
    assert problem in str(raised.value)
    assert "cluster.yaml:4" in str(raised.value)


@pytest.mark.parametrize("tag", ["!", "!x", "!!int", "!<x>", "!a!b"])
def test_a_value_with_a_yaml_tag_is_a_mistake(tmp_path: Path, tag: str) -> None:
    text = f"{NODES}services:\n  all:\n    A: {tag} 5\n"
    paths = Paths.from_environment({"CTDB_TEST_MODE": "1", "CTDB_BASE": str(tmp_path)})
    with pytest.raises(ConfigError, match=r"cluster.yaml:6.*needs quotes"):
        load_cluster(text, "cluster.yaml", paths)


def test_a_path_without_its_first_slash_is_accepted_only_if_it_excludes_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    conf = b"[cluster]\ncluster lock = clusterfs/lock\n"
    monkeypatch.setattr(cluster_lock, "mount_of", lambda path: Mount("/clusterfs", "ceph", "10.0.0.1:/"))
    lock, (warning,) = from_conf(tmp_path, conf)
    assert lock == "/clusterfs/lock"
    assert "it is the file '/clusterfs/lock'; write the full path" in warning
    monkeypatch.setattr(cluster_lock, "mount_of", lambda path: OWN)
    with pytest.raises(ConfigError, match="on a disk of this host"):
        from_conf(tmp_path, conf)


@pytest.mark.parametrize("quote", ['"', "'", "\u201c", "\u201e", "\u00ab"])
def test_quotes_do_not_belong_to_a_lock_in_ctdb_conf(tmp_path: Path, quote: str) -> None:
    with pytest.raises(ConfigError, match="would be part of the name"):
        from_conf(tmp_path, f"[cluster]\ncluster lock = {quote}/cluster/lock{quote}\n".encode())


def test_a_byte_order_mark_does_not_drop_the_lock(tmp_path: Path) -> None:
    conf = b"\xef\xbb\xbf[cluster]\r\n\tcluster lock = /cluster/.ctdb/lock\r\n"
    assert from_conf(tmp_path, conf) == ("/cluster/.ctdb/lock", ())


def test_a_comment_after_a_value_is_reported(tmp_path: Path) -> None:
    lock, (warning,) = from_conf(tmp_path, b"[cluster]\ncluster lock = /cluster/lock # ours\n")
    assert lock == "/cluster/lock # ours"
    assert "'#' does not begin a comment after a value" in warning


def test_a_lock_program_must_exist_and_be_executable(tmp_path: Path) -> None:
    program = tmp_path / "lock"
    (tmp_path / "nodes").write_text("127.0.0.1\n127.0.0.2\n")
    (tmp_path / "ctdb.conf").write_text(f"[cluster]\ncluster lock = !{program} a b\n")
    paths = Paths.from_environment({"CTDB_TEST_MODE": "1", "CTDB_BASE": str(tmp_path)})
    where = f"{tmp_path}/ctdb.conf:2: [cluster] cluster lock: its program '{program}'"
    assert host_problems(load_files(paths)) == (f"{where} is not there; install it, or name another",)
    program.write_text("#!/bin/sh\n")
    assert host_problems(load_files(paths)) == (
        f"{where} is not executable; run chmod +x on it, or name another",
    )
    program.chmod(0o755)
    assert host_problems(load_files(paths)) == ()
    assert host_problems(from_yaml(tmp_path, f'"!{program} a"')) == ()
    (problem,) = host_problems(from_yaml(tmp_path, f'"!{program}s a"'))
    assert problem.startswith("cluster.yaml:4: cluster lock: its program")


def test_a_lock_on_a_local_disk_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster_lock, "mount_of", lambda path: OWN)
    (warning,) = host_warnings(from_yaml(tmp_path, "/cluster/lock"))
    assert warning == (
        "cluster.yaml:4: cluster lock: '/cluster/lock' lies on a disk of this host "
        "(ext4 '/dev/sda1', mounted at '/'), where other nodes cannot see it; "
        "mount the cluster file system, or name a file on it"
    )
    monkeypatch.setattr(cluster_lock, "mount_of", lambda path: Mount("/cluster", "nfs4", "server:/"))
    assert host_warnings(from_yaml(tmp_path, "/cluster/lock")) == ()
    assert host_warnings(from_yaml(tmp_path, "none")) == ()
