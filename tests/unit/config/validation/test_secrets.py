# SPDX-License-Identifier: GPL-3.0-or-later
"""A cluster file that contains a password must not be readable for every user."""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.config.configuration import load_cluster
from ctdbpy.config.paths import Paths
from ctdbpy.config.validation.secrets import file_mode, world_readable_warning

NODES = "nodes: [{number: 0, address: 10.0.0.1}]\n"


@pytest.mark.parametrize(
    ("rest", "mode"),
    [
        ("", 0o644),
        ("quorum: none\nservices: {all: {CTDB_SAMBA_CHECK_PORTS: '445'}}\n", 0o644),
        ("cluster lock: '!/bin/true pool object'\n", 0o644),
        ("cluster lock: '!/bin/true --token x'\n", 0o640),
        ("services: {all: {SITE_PASSWORD: x}}\n", 0o640),
        ("settings: {cluster: {fence command: /bin/true -p x}}\nquorum: majority\n", 0o640),
    ],
)
def test_a_file_with_a_secret_is_readable_for_its_owner_only(tmp_path: Path, rest: str, mode: int) -> None:
    paths = Paths.from_environment({"CTDB_TEST_MODE": "1", "CTDB_BASE": str(tmp_path)})
    configuration = load_cluster(NODES + rest, "cluster.yaml", paths, number=0)
    assert file_mode(configuration, 0o644) == mode
    file = tmp_path / "cluster.yaml"
    file.touch()
    file.chmod(0o644)
    assert bool(world_readable_warning(configuration, file)) == (mode == 0o640)
    file.chmod(0o640)
    assert not world_readable_warning(configuration, file)
