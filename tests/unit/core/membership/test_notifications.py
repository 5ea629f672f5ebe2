# SPDX-License-Identifier: GPL-3.0-or-later
"""Programs on every host hear with which nodes the cluster goes on."""

from __future__ import annotations

from ctdbpy.core.effects import RunNotifyScript
from ctdbpy.core.inputs import Fenced
from tests.unit.core.clusters import Cluster
from tests.unit.core.fakes import Harness, of_kind
from tests.unit.core.fencing.test_fencing import lose, running


def told(harness: Harness) -> list[dict[str, str]]:
    """The decisions that this node's scripts have heard since the last call."""
    found = [each for each in of_kind(harness.effects, RunNotifyScript) if each.environment]
    harness.effects.clear()
    return [{"word": each.event, **dict(each.environment)} for each in found]


def words(harness: Harness) -> list[tuple[str, str]]:
    return [(each["word"], each["CTDB_NODE"]) for each in told(harness)]


def test_every_node_tells_which_nodes_are_up_and_which_are_down() -> None:
    cluster = Cluster(3)
    cluster.advance(20)
    for pnn, harness in enumerate(cluster.nodes):
        assert set(words(harness)) == {("node-up", str(other)) for other in range(3) if other != pnn}
    cluster.kill(2)
    cluster.advance(20)
    assert [words(harness) for harness in cluster.nodes[:2]] == [[("node-down", "2")]] * 2
    cluster.restart(2)
    cluster.advance(20)
    assert [words(harness) for harness in cluster.nodes[:2]] == [[("node-up", "2")]] * 2


def test_a_lost_node_is_down_only_after_it_was_fenced() -> None:
    cluster = running()
    for harness in cluster.nodes:
        told(harness)
    lose(cluster, 0)
    cluster.advance(10)
    assert [harness.node.state.is_recovering for harness in cluster.nodes[1:]] == [True, True]
    assert not [each for pnn in (1, 2) for each in of_kind(cluster.nodes[pnn].effects, RunNotifyScript)]
    cluster.give(2, Fenced(0))
    cluster.advance(1)
    (notice,) = told(cluster.nodes[1])
    assert (notice["word"], notice["CTDB_NODE"]) == ("node-down", "0")
    assert notice["CTDB_NODE_ADDRESS"] == cluster.nodes[1].config.nodes[0].address
    assert notice["CTDB_NODE_STATE"].startswith("DISCONNECTED") and notice["CTDB_REASON"].startswith(
        "it is silent"
    )
    events = [event for pnn in (1, 2) for event in cluster.nodes[pnn].node.state.history.events]
    assert [event.pnn for event in events if event.kind == "down"] == [0, 0], "each node notes it"
