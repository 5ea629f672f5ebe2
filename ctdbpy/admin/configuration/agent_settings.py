# SPDX-License-Identifier: GPL-3.0-or-later
"""`config set` and `unset` for nodes that Pacemaker's resource agent runs, which have no cluster file.

First all nodes check the value, then each stores it. A tunable takes effect at once, a setting at the
daemon's next start.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from ctdbpy.admin.configuration import audit
from ctdbpy.admin.configuration.rollout import format_changes, set_values
from ctdbpy.client.names import format_pnns
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.config import facts
from ctdbpy.errors import ClientError
from ctdbpy.nas.audit.submission import submit
from ctdbpy.runtime.node_actions import run_on_nodes
from ctdbpy.system.settings import Change, verb_for
from ctdbpy.system.subject import SET_UNPRIVILEGED_VALUE, SET_VALUE, UNSET_UNPRIVILEGED_VALUE, UNSET_VALUE
from ctdbpy.wire.constants import NodeFlag


@dataclass(frozen=True, slots=True)
class ValuePlan:
    """A value that the nodes in `changes` have accepted.

    value: None removes it. absent: nodes that cannot be asked.
    """

    name: str
    value: str | None
    changes: Mapping[int, Change]
    absent: tuple[int, ...]

    def told(self) -> list[str]:
        """The changes as lines of text."""
        return list(
            format_changes({pnn: _differences(each) for pnn, each in self.changes.items()}, _needs_restart)
        )

    def restarts(self) -> dict[int, list[str]]:
        """By node, the settings that it uses only after a restart."""
        return {
            pnn: [each["fact"]]
            for pnn, each in self.changes.items()
            if _differences(each) and _needs_restart(each["fact"])
        }


def make_plan(
    cluster: Cluster, name: str, value: str | None, node: int | None, *, skip_unreachable: bool
) -> ValuePlan:
    """Have one node, or all, check a value. Raises ClientError; nothing is changed."""
    nodes = cluster.nodes()
    wanted = [each.pnn for each in nodes if not each.flags & NodeFlag.DELETED and node in (None, each.pnn)]
    reachable = [pnn for pnn in connected(nodes) if pnn in wanted]
    absent = tuple(pnn for pnn in wanted if pnn not in reachable)
    verb = verb_for(value)
    if not wanted:
        raise ClientError(f"cannot {verb} '{name}' for node {node}: there is no such node")
    if absent and not (skip_unreachable and reachable):
        raise ClientError(
            f"cannot {verb} '{name}': no daemon answers on node {format_pnns(absent)}; start it, or leave it "
            f"out with --skip-unreachable and {verb} the value again later"
        )
    changes, errors = _ask(cluster, reachable, name, value, dry_run=True)
    if errors:
        raise ClientError("nothing was changed: " + "\n".join(errors))
    return ValuePlan(name, value, changes, absent)


def apply_plan(cluster: Cluster, plan: ValuePlan) -> tuple[list[int], list[str]]:
    """Returns the nodes that have stored the value, and the errors."""
    stored, failures = _ask(cluster, plan.changes, plan.name, plan.value, dry_run=False)
    for pnn, each in stored.items():
        if not _needs_restart(each["fact"]):
            failures += set_values(cluster, pnn, [(each["fact"], None, each["after"])])
    before = {pnn: {each["fact"]: each["before"]} for pnn, each in stored.items()}
    after = {pnn: {each["fact"]: each["after"]} for pnn, each in stored.items()}
    submit(cluster.connection, audit.describe("resource agent", before, after))
    return sorted(stored), failures


def _ask(
    cluster: Cluster, nodes: Collection[int], name: str, value: str | None, *, dry_run: bool
) -> tuple[dict[int, Change], list[str]]:
    connection = cluster.connection

    def run(pnns: Collection[int], *, is_privileged: bool) -> tuple[dict[int, Change], dict[int, str]]:
        if value is None:
            unset = UNSET_VALUE if is_privileged else UNSET_UNPRIVILEGED_VALUE
            return run_on_nodes(connection, pnns, unset, name=name, dry_run=dry_run)
        set_ = SET_VALUE if is_privileged else SET_UNPRIVILEGED_VALUE
        return run_on_nodes(connection, pnns, set_, name=name, value=value, dry_run=dry_run)

    changes, errors = run(nodes, is_privileged=True)
    # A node refuses that action over a plain link. If it had another objection, it repeats that one.
    others = [pnn for pnn in errors if pnn != connection.pnn]
    more, still = run(others, is_privileged=False)
    errors = {pnn: text for pnn, text in (errors | still).items() if pnn not in more}
    return dict(sorted((changes | more).items())), [f"node {pnn}: {text}" for pnn, text in errors.items()]


def _differences(change: Change) -> list[tuple[str, str | None, str | None]]:
    return (
        [] if change["before"] == change["after"] else [(change["fact"], change["before"], change["after"])]
    )


def _needs_restart(fact: str) -> bool:
    return fact in facts.READ_AT_OPEN or not fact.startswith(facts.TUNABLE)
