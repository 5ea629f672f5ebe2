# SPDX-License-Identifier: GPL-3.0-or-later
"""A large cluster file has the same meaning if a separate process reads it."""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.config import parse_subprocess
from ctdbpy.config.configuration import load_cluster
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ConfigError

TEXT = "nodes: [{number: 0, address: 10.0.0.1}]\naddresses:\n" + "".join(
    f"- {{address: 192.0.2.{number}/24, interfaces: lo}}\n" for number in range(1, 9)
)


@pytest.fixture
def paths(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Paths:
    """Paths with a size limit so low that every file counts as large."""
    monkeypatch.setattr(parse_subprocess, "IN_PROCESS_BYTES_MAX", 0)
    monkeypatch.setattr(parse_subprocess, "load", None)
    monkeypatch.setattr(parse_subprocess, "load_cluster", None)
    return Paths.from_environment({"CTDB_TEST_MODE": "1", "CTDB_BASE": str(tmp_path)})


def test_a_separate_process_reads_the_same(paths: Paths) -> None:
    here = load_cluster(TEXT, "cluster.yaml", paths, number=0)
    assert parse_subprocess.load_text(TEXT, "cluster.yaml", paths, 0) == here
    paths.cluster.write_text(TEXT)
    found = parse_subprocess.load_stored(paths, 0)
    assert found.public_addresses == here.public_addresses
    assert found.cluster is not None and here.cluster is not None
    assert found.cluster.digest == here.cluster.digest


def test_mistakes_are_reported_as_usual(paths: Paths) -> None:
    with pytest.raises(ConfigError, match=r"cluster\.yaml:\d+: .*nonsense"):
        parse_subprocess.load_text(TEXT + "nonsense: 1\n", "cluster.yaml", paths, 0)
