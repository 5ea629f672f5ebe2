# SPDX-License-Identifier: GPL-3.0-or-later
"""The rolling upgrade: drain, install, restart, resume and check one node after the other.

A run keeps no state of its own. It asks each host what is installed and each daemon when it started, so
another run continues an interrupted one, also on another node.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Final

from ctdbpy.admin.checks.findings import Level
from ctdbpy.admin.health import snapshot
from ctdbpy.admin.health.verdict import evaluate
from ctdbpy.admin.maintenance import drain, impact
from ctdbpy.admin.maintenance.packages import MARKER, Host, Installation, Package
from ctdbpy.client.connection import Connection, TimeUp
from ctdbpy.client.databases import describe, list_databases
from ctdbpy.client.nodes import Cluster, Progress, connected
from ctdbpy.client.quorum import profiles_of
from ctdbpy.errors import ClientError
from ctdbpy.wire.constants import NodeFlag, flag_names
from ctdbpy.wire.controls import Control

#: How long the cluster has to settle after a node has restarted or resumed.
_SETTLE_S: Final = 60.0


@dataclass(frozen=True, slots=True)
class NodePlan:
    """A node, and whether it runs the package already."""

    host: Host
    is_done: bool
    is_unfinished: bool


class RollingUpgrade:
    """Call `prepare`, then `run`. Both raise ClientError.

    connect: Connects to the local daemon, which the upgrade restarts, too.
    force: Go on although a service ends while a node is out, and cut off clients that do not leave.
    """

    def __init__(
        self, connect: Callable[[], Connection], package: Package, progress: Progress, *, force: bool
    ) -> None:
        self._connect = connect
        self._package = package
        self._progress = progress
        self._force = force
        #: The losses that `force` has accepted.
        self.warnings: list[str] = []

    def prepare(self, locks: ExitStack) -> list[NodePlan]:
        """Check the cluster and all hosts. Returns the nodes in the order of their upgrade."""
        with self._cluster() as cluster:
            hosts = [
                Host(each.pnn, each.address.host)
                for each in cluster.nodes()
                if not each.flags & NodeFlag.DELETED
            ]
            for host in hosts:
                locks.enter_context(host.locked())
            plans = [self._plan(cluster, host) for host in hosts]
            # This node comes last: if the package is bad, its daemon and its ctdbctl still work.
            plans.sort(key=lambda each: (not each.is_unfinished, each.host.pnn == cluster.connection.pnn))
            pending = [each for each in plans if not each.is_done]
            if pending and pending[0].is_unfinished:
                # The others can be judged only when that node is back.
                self._check_may_leave(cluster, pending[0])
            else:
                for plan in pending:
                    self._check_may_leave(cluster, plan)
        for plan in pending:
            self._progress(f"node {plan.host.pnn}: checking the package and the configuration")
            plan.host.stage(self._package)
        return plans

    def run(self, plans: list[NodePlan]) -> None:
        """Upgrade the nodes that need it. An error says how to go on."""
        pending = [each for each in plans if not each.is_done]
        for plan in pending:
            plan.host.download()
        for number, plan in enumerate(pending):
            pnn = plan.host.pnn
            try:
                self._upgrade(plan, f"[{number + 1}/{len(pending)}] node {pnn}")
            except (ClientError, KeyboardInterrupt) as error:
                raise ClientError(
                    f"{str(error) or 'interrupted'}\n"
                    f"The upgrade has stopped at node {pnn}, which may be out of service; "
                    f"{len(plans) - len(pending) + number} of {len(plans)} nodes are done.\n"
                    "To go on, fix the cause and repeat this command on a node whose daemon runs.\n"
                    f"To give up, install the earlier package there, restart ctdbpyd, and remove {MARKER}."
                ) from None

    def _plan(self, cluster: Cluster, host: Host) -> NodePlan:
        installed = host.inspect()
        if self._package.is_older_than(installed.version):
            raise ClientError(
                f"node {host.pnn} has the newer version {installed.version}; CHANGELOG.md says how to go back"
            )
        if not installed.is_unit_active and not installed.is_unfinished:
            raise ClientError(f"the systemd unit ctdbpyd does not run on node {host.pnn}")
        is_done = not installed.is_unfinished and self._runs_package(cluster, host.pnn, installed)
        return NodePlan(host, is_done, installed.is_unfinished)

    def _has_package(self, installed: Installation) -> bool:
        return (installed.version, installed.build) == (self._package.version, self._package.build)

    def _runs_package(self, cluster: Cluster, pnn: int, installed: Installation) -> bool:
        profile = profiles_of(cluster.connection).get(pnn)
        return (
            self._has_package(installed)
            and profile is not None
            and profile.version == self._package.release
            and _started_s(cluster, pnn) > installed.installed_s
        )

    def _check_may_leave(self, cluster: Cluster, plan: NodePlan) -> None:
        pnn = plan.host.pnn
        if plan.is_unfinished and cluster.node(pnn).flags & NodeFlag.DISCONNECTED:
            return  # It has left already.
        if doubt := _doubt(cluster, ignored=pnn if plan.is_unfinished else None):
            raise ClientError(f"{doubt}; see 'ctdbctl status'")
        facts = impact.collect(cluster.connection)
        for address in os.environ.get("SSH_CONNECTION", "").split()[2:3]:
            if any(address in each.held for each in facts.nodes.values()):
                raise ClientError(
                    f"you are logged in at {address}, which will move; use the host's own address"
                )
        for _cause, text in impact.dangers(facts, impact.after(facts, [pnn], "shutdown")):
            warning = f"while node {pnn} restarts, {text}"
            if not self._force:
                raise ClientError(f"{warning}; use --force to accept that")
            if warning not in self.warnings:
                self.warnings.append(warning)
                self._progress(f"WARNING: {warning}")

    def _upgrade(self, plan: NodePlan, prefix: str) -> None:
        host, pnn = plan.host, plan.host.pnn
        with self._cluster() as cluster:
            self._check_may_leave(cluster, plan)
            served = _served_addresses(cluster)
            host.mark_unfinished()
            if pnn in connected(cluster.nodes()):
                self._progress(f"{prefix}: draining")
                drain.drain(cluster.connection, pnn, force=self._force, by="ctdbctl cluster upgrade")
        if not self._has_package(host.inspect()):
            self._progress(f"{prefix}: installing {self._package.version}")
            host.install()
        with self._cluster() as cluster:
            # The drained node still counts for the majority, and another one may have failed meanwhile.
            self._check_may_leave(cluster, NodePlan(host, is_done=False, is_unfinished=True))
        self._progress(f"{prefix}: restarting")
        host.restart()
        installed = host.inspect()
        with self._cluster() as cluster:
            cluster.until(
                f"node {pnn} has joined with the new package",
                lambda: self._runs_package(cluster, pnn, installed) or None,
            )
            started_s = _started_s(cluster, pnn)
            self._progress(f"{prefix}: resuming and checking")
            drain.resume(cluster.connection, pnn, health_limit_s=drain.HEALTH_TIMEOUT_S)
            _verify(cluster, pnn, served)
            if abs(_started_s(cluster, pnn) - started_s) > 1:
                raise ClientError(f"the new daemon of node {pnn} has restarted by itself; see its log")
        host.finish()
        self._progress(f"{prefix}: healthy with {self._package.version}")

    @contextmanager
    def _cluster(self) -> Iterator[Cluster]:
        with self._connect() as connection:
            yield Cluster(connection, limit_s=_SETTLE_S)


def _verify(cluster: Cluster, pnn: int, served: set[str]) -> None:
    """Check that the cluster serves as before, and that the node's persistent databases are healthy."""

    def find_doubt() -> str:
        lost = served - _served_addresses(cluster)
        return _doubt(cluster) or (f"no node serves {min(lost)} any more" if lost else "")

    try:
        cluster.until("the cluster serves", lambda: None if find_doubt() else True)
    except TimeUp as error:
        raise ClientError(find_doubt() or str(error)) from None
    for database in list_databases(cluster.connection, pnn):
        if not database.is_volatile and (why := describe(cluster.connection, database, pnn).health):
            raise ClientError(f"database '{database.name}' of node {pnn} is damaged: {why}")


def _doubt(cluster: Cluster, ignored: int | None = None) -> str:
    """Why no further node should leave, "" if all is well. The node `ignored` is known to be out."""
    for node in cluster.nodes():
        if node.flags and not node.flags & NodeFlag.DELETED and node.pnn != ignored:
            return f"node {node.pnn} is {flag_names(NodeFlag(node.flags))}"
    if ignored is not None:
        return ""
    verdict = evaluate(snapshot.collect(cluster.connection, patience_s=2.0, settle_s=10.0), is_strict=True)
    return verdict.text if verdict.level is Level.ERROR else ""


def _served_addresses(cluster: Cluster) -> set[str]:
    return {address for each in impact.collect(cluster.connection).nodes.values() for address in each.held}


def _started_s(cluster: Cluster, pnn: int) -> float:
    """When a node's daemon started, by its host's clock; 0 if it cannot be reached."""
    uptime = cluster.connection.ask_each(Control.UPTIME, nodes=[pnn]).get(pnn)
    return uptime.start.time_s if uptime else 0.0
