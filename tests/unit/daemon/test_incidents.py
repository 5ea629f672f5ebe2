# SPDX-License-Identifier: GPL-3.0-or-later
"""In JSON, the log lines of one recovery have the same incident on all nodes."""

from __future__ import annotations

import json

import pytest

from ctdbpy.wire.controls import Control
from tests.unit.daemon.conftest import Cluster, Daemon, wait_until


def _recoveries(daemon: Daemon) -> dict[str, list[str]]:
    """By incident: the line that reports the end of the recovery."""
    found: dict[str, list[str]] = {}
    *lines, _unfinished = daemon.log_path.read_text().split("\n")
    for line in lines:
        said = json.loads(line)
        if said["text"].startswith("recovery mode NORMAL"):
            found.setdefault(said["incident"], []).append(said["text"])
    return found


@pytest.mark.release
def test_a_recovery_has_one_incident_on_all_nodes_and_the_next_has_another(make: Cluster) -> None:
    one, other = make(2, "quorum = none\n[logging]\nformat = json\n")
    one.start()
    other.start()

    def generation(daemon: Daemon) -> int:
        with daemon.connect() as connection:
            found: int = connection.ask(Control.GETVNNMAP).generation
            return found

    # Equal generations are not enough: during a recovery, both may be invalid or never be used.
    wait_until(
        lambda: f"{generation(one):08x}" in _recoveries(one).keys() & _recoveries(other).keys(),
        "both logs have the current generation",
    )
    before = set(_recoveries(one))
    assert other.process is not None
    other.process.kill()
    wait_until(lambda: set(_recoveries(one)) - before, "the next recovery has another word")
    (following,) = set(_recoveries(one)) - before
    assert following == f"{generation(one):08x}"
