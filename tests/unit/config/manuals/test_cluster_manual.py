# SPDX-License-Identifier: GPL-3.0-or-later
"""The manual page of cluster.yaml matches the reader, and its example is valid."""

from __future__ import annotations

from pathlib import Path

from ctdbpy.config.manuals import cluster_manual
from ctdbpy.config.manuals.cluster_manual import KEYS
from ctdbpy.config.yaml import reader

PAGE = Path(__file__).resolve().parents[4] / "docs" / "man" / "cluster.yaml.5"


def test_the_committed_page_is_current() -> None:
    assert PAGE.read_text() == cluster_manual.cluster_manual(), (
        "run: python -m ctdbpy.config.manuals.cluster_manual >docs/man/cluster.yaml.5"
    )


def test_it_names_every_key_that_the_reader_accepts() -> None:
    assert set(KEYS["KEYS"]) == set(reader._TOP_KEYS)
    assert set(KEYS["NODES"]) == set(reader._NODE_KEYS)
    assert set(KEYS["ADDRESSES"]) == set(reader._ADDRESS_KEYS)


def test_its_example_is_a_cluster_file() -> None:
    file = reader.read_cluster(cluster_manual._EXAMPLE, "example")
    assert [node.number for node in file.nodes] == [0, 1, 2]
    assert file.addresses[0].home == 0
