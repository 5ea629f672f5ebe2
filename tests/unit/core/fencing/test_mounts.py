# SPDX-License-Identifier: GPL-3.0-or-later
"""A node that may have been evicted serves only with mounts that work."""

from __future__ import annotations

import pytest

from ctdbpy.core.inputs import Paused, StorageProbed
from ctdbpy.wire.constants import NodeFlag
from tests.unit.core.fencing.test_storage import running


def is_healthy(cluster, pnn):
    return not cluster.nodes[2].node.state.nodes[pnn].flags & NodeFlag.UNHEALTHY


def probed(cluster, **mounts):
    """Node 0's probe answers, and the next one begins. The mount /backup never works."""
    found = {"/backup": "it is stopped"} | {f"/{name}": error for name, error in mounts.items()}
    cluster.give(0, StorageProbed(tuple(found.items())))
    cluster.advance(5)


def test_a_node_that_was_left_out_is_unhealthy_until_its_mounts_work_again():
    cluster = running()
    probed(cluster, nas="")
    for change in (cluster.cut, cluster.link):
        change(0, 1)
        change(0, 2)
        cluster.advance(20)
    assert cluster.nodes[0].node.state.lmasters == (0, 1, 2)
    # The first answer is that of the probe from before the loss.
    for mounts in ({"nas": ""}, {"nas": None}, {"nas": "it was evicted"}, {}, {"nas": ""}):
        assert not is_healthy(cluster, 0)
        probed(cluster, **mounts)
    assert is_healthy(cluster, 0)


@pytest.mark.parametrize(
    ("was_suspended", "error", "stays_healthy"),
    [(True, "it was evicted", False), (True, None, True), (False, "the volume is stopped", True)],
)
def test_without_being_left_out_only_an_error_after_a_suspension_counts(was_suspended, error, stays_healthy):
    cluster = running()
    probed(cluster, nas="")
    if was_suspended:
        cluster.give(0, Paused(1.0))
        cluster.advance(2)
    probed(cluster, nas=error)
    assert is_healthy(cluster, 0) is stays_healthy
