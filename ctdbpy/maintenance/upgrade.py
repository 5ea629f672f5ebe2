# SPDX-License-Identifier: GPL-3.0-or-later
"""The rolling upgrade: drain, install, restart or reboot, resume and check one node after the other.

A run keeps no state of its own. It asks each host what is installed and each daemon when it started, so
another run continues an interrupted one, also on another node.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from ctdbpy.client import arbiter
from ctdbpy.client.connection import Connection, TimeUp
from ctdbpy.client.databases import describe, list_databases
from ctdbpy.client.nodes import Cluster, Progress, connected
from ctdbpy.client.quorum import profiles_of, quorum_of
from ctdbpy.conditions import codes
from ctdbpy.config.key_file import read_keys
from ctdbpy.config.paths import Paths
from ctdbpy.core.quorum import ARBITER
from ctdbpy.diagnosis.checks.findings import Level
from ctdbpy.diagnosis.health import snapshot
from ctdbpy.diagnosis.health.verdict import evaluate
from ctdbpy.errors import ClientError
from ctdbpy.maintenance import bricks, drain, impact
from ctdbpy.maintenance.departure import DrainEnded
from ctdbpy.maintenance.packages import MARKER, ArbiterHost, Host, Installation, Package
from ctdbpy.runtime.node_actions import run_on_node
from ctdbpy.servers.facts.locations import CEPH_NEW, direct_module
from ctdbpy.servers.smb.subject import LIST_SHARES
from ctdbpy.wire.arbiter import ReplyFlag, split_endpoint
from ctdbpy.wire.cluster_keys import ClusterKey
from ctdbpy.wire.constants import NodeFlag, flag_names
from ctdbpy.wire.controls import Control
from ctdbpy.wire.maintenance import CLIENTS_TIMEOUT_S
from ctdbpy.wire.releases import OLDEST_PEER, is_too_old
from ctdbpy.wire.script_reports import format_advice

#: How long the cluster has to settle after a node has restarted or resumed.
_SETTLE_S: Final = 60.0
#: Servers check their memory for many minutes.
_REBOOT_S: Final = 1800.0
#: How long GlusterFS has to heal a rebooted host. Its self-heal daemon looks for work every 10 minutes.
_HEAL_S: Final = 1800.0


@dataclass(frozen=True, slots=True)
class NodePlan:
    """A node, and whether all is done there already. samba: the version to install, "" for none."""

    host: Host
    is_done: bool
    is_unfinished: bool
    samba: str = ""
    reboots: bool = False


class RollingUpgrade:
    """Call `prepare`, then `run`. Both raise ClientError.

    connect: Connects to the local daemon, which the upgrade restarts, too.
    samba: Install the patches of Samba that apt offers. reboot: Reboot each host.
    force: Go on although a service ends while a node is out.
    clients_limit_s, give_up: For each drain; see `drain.drain`.
    """

    def __init__(
        self,
        connect: Callable[[], Connection],
        package: Package | None,
        progress: Progress,
        *,
        force: bool,
        samba: bool = False,
        reboot: bool = False,
        clients_limit_s: float = CLIENTS_TIMEOUT_S,
        give_up: bool = False,
    ) -> None:
        self._connect = connect
        self._package = package
        self._progress = progress
        self._force = force
        self._clients_limit_s = clients_limit_s
        self._give_up = give_up
        self._samba = samba
        self._own_pnn: int | None = None
        self._reboot = reboot
        self._has_rebooted = False
        #: This host, if it is drained and only its reboot is left. That ends this process, so the caller
        #: begins it.
        self.own_reboot: Host | None = None
        #: The arbiter's address and its host, if that needs the package.
        self.arbiter: tuple[str, ArbiterHost] | None = None
        #: The losses that `force` has accepted, and those of the drains.
        self.warnings: list[str] = []

    def prepare(self, locks: ExitStack) -> list[NodePlan]:
        """Check the cluster and all hosts. Returns the nodes in the order of their upgrade."""
        with self._cluster() as cluster:
            self._own_pnn = cluster.connection.pnn
            hosts = [
                Host(each.pnn, each.address.host)
                for each in cluster.nodes()
                if not each.flags & NodeFlag.DELETED
            ]
            for host in hosts:
                locks.enter_context(host.locked())
            if self._samba:
                self._warn_of_ceph_new(cluster)
            found = {host: host.inspect() for host in hosts}
            # If an earlier run has rebooted some hosts, only the others are left.
            goes_on = any(each.is_reboot_due for each in found.values())
            plans = [
                self._plan(cluster, host, each, reboots=self._reboot and (each.is_reboot_due or not goes_on))
                for host, each in found.items()
            ]
            # This node comes last: if the package is bad, its daemon and its ctdbctl still work.
            plans.sort(key=lambda each: (not each.is_unfinished, each.host.pnn == cluster.connection.pnn))
            pending = [each for each in plans if not each.is_done]
            if pending and pending[0].is_unfinished:
                # The others can be judged only when that node is back.
                self._check_may_leave(cluster, pending[0])
            else:
                for plan in pending:
                    self._check_may_leave(cluster, plan)
            self._prepare_arbiter(cluster, locks)
        for plan in pending:
            if self._package:
                self._progress(f"node {plan.host.pnn}: checking the package and the configuration")
                plan.host.stage(self._package)
        return plans

    def run(self, plans: list[NodePlan]) -> None:
        """Upgrade the nodes that need it. An error says how to go on."""
        if self.arbiter:
            self._upgrade_arbiter(*self.arbiter)
        if not (pending := [each for each in plans if not each.is_done]):
            return
        for plan in pending:
            if self._package:
                plan.host.download()
            if plan.samba:
                plan.host.download_samba()
        for plan in pending:
            if plan.reboots:
                plan.host.mark_reboot_due()
        if pending[0].reboots and pending[0].host.pnn == self._own_pnn and len(pending) > 1:
            # An unfinished node comes first. But this host's reboot would end the run, so it comes again.
            pending.append(replace(pending[0], is_unfinished=False, samba=""))
        for number, plan in enumerate(pending):
            pnn = plan.host.pnn
            try:
                self._upgrade(plan, f"[{number + 1}/{len(pending)}] node {pnn}", is_last=plan is pending[-1])
            except DrainEnded as error:
                raise ClientError(
                    f"{error}\nThe upgrade has stopped before node {pnn}; "
                    f"{len(plans) - len(pending) + number} of {len(plans)} nodes are done. "
                    "To go on, repeat this command."
                ) from None
            except (ClientError, KeyboardInterrupt) as error:
                raise ClientError(
                    f"{str(error) or 'interrupted'}\n"
                    f"The upgrade has stopped at node {pnn}, which may be out of service; "
                    f"{len(plans) - len(pending) + number} of {len(plans)} nodes are done.\n"
                    "To go on, fix the cause and repeat this command on a node whose daemon runs.\n"
                    f"To give up, install the earlier package there, restart ctdbpyd, and remove {MARKER}."
                ) from None

    def _warn_of_ceph_new(self, cluster: Cluster) -> None:
        """This comes before a refusal of the next Samba, which the administrator would install by hand."""
        with suppress(ClientError):  # The daemon may be of a release without this action.
            listed = run_on_node(cluster.connection, cluster.connection.pnn, LIST_SHARES)
            if names := [
                each["share"] for each in listed if direct_module(each.get("modules", ())) == CEPH_NEW
            ]:
                self.warnings.append(format_advice(codes.CEPH_NEW_CRASHES_MDS(share=names[0])))
                self._progress(f"WARNING: {self.warnings[-1]}")

    def _prepare_arbiter(self, cluster: Cluster, locks: ExitStack) -> None:
        """An arbiter that cannot be upgraded does not stop the nodes: it works with all releases."""
        quorum = quorum_of(profiles_of(cluster.connection), cluster.connection.pnn)
        if not (self._package and quorum and (endpoint := quorum.agreement.arbiter)):
            return
        host = ArbiterHost(ARBITER, split_endpoint(endpoint)[0])
        try:
            locks.enter_context(host.locked())
            installed = host.inspect()
            is_done = self._has_package(installed) and not installed.is_unfinished
            if is_done or self._package.is_older_than(installed.version):
                return
            if installed.is_unit_active:
                raise ClientError("it is a node of another cluster")
            host.stage(self._package)
            self.arbiter = (endpoint, host)
        except ClientError as error:
            self.warnings.append(f"the arbiter keeps its package: {error}")
            self._progress(f"WARNING: {self.warnings[-1]}")

    def _upgrade_arbiter(self, endpoint: str, host: ArbiterHost) -> None:
        self._progress(f"{host.title}: installing and restarting")
        host.mark_unfinished()
        host.install()
        host.restart()
        with self._cluster() as cluster:
            for key in read_keys(Paths.from_environment(os.environ).arbiter_key)[:1]:
                cluster.until("the arbiter can vote again", partial(_can_vote, endpoint, key))
        host.finish()

    def _plan(self, cluster: Cluster, host: Host, installed: Installation, *, reboots: bool) -> NodePlan:
        if self._package and self._package.is_older_than(installed.version):
            raise ClientError(
                f"node {host.pnn} has the newer version {installed.version}; CHANGELOG.md says how to go back"
            )
        if self._package and is_too_old(installed.version):
            refusal = codes.RELEASE_TOO_OLD(peer=host.pnn, release=installed.version, oldest=OLDEST_PEER)
            raise ClientError(f"{refusal}; {refusal.repair}")
        if not installed.is_unit_active and not installed.is_unfinished:
            raise ClientError(f"the systemd unit ctdbpyd does not run on node {host.pnn}")
        samba = host.find_samba_patch() if self._samba else ""
        has_work = installed.is_unfinished or samba or reboots
        is_done = not has_work and (not self._package or self._runs_package(cluster, host.pnn, installed))
        return NodePlan(host, is_done, installed.is_unfinished, samba, reboots)

    def _has_package(self, installed: Installation) -> bool:
        package = self._package
        return not package or (installed.version, installed.build) == (package.version, package.build)

    def _runs_package(self, cluster: Cluster, pnn: int, installed: Installation) -> bool:
        profile = profiles_of(cluster.connection).get(pnn)
        return (
            self._has_package(installed)
            and profile is not None
            and (not self._package or profile.version == self._package.release)
            and _started_s(cluster, pnn) > installed.installed_s
        )

    def _check_may_leave(self, cluster: Cluster, plan: NodePlan) -> None:
        pnn = plan.host.pnn
        if plan.is_unfinished and cluster.node(pnn).flags & NodeFlag.DISCONNECTED:
            return  # It has left already.
        dangers = self._brick_dangers(pnn) if plan.reboots else []  # First, because it may wait for long.
        if doubt := _doubt(cluster, ignored=pnn if plan.is_unfinished else None):
            raise ClientError(f"{doubt}; see 'ctdbctl status'")
        facts = impact.collect(cluster.connection)
        for address in os.environ.get("SSH_CONNECTION", "").split()[2:3]:
            if any(address in each.held for each in facts.nodes.values()):
                raise ClientError(
                    f"you are logged in at {address}, which will move; use the host's own address"
                )
        dangers += impact.dangers(facts, impact.after(facts, [pnn], "shutdown"))
        for _cause, text in dangers:
            warning = f"while node {pnn} restarts, {text}"
            if not self._force:
                raise ClientError(f"{warning}; use --force to accept that")
            if warning not in self.warnings:
                self.warnings.append(warning)
                self._progress(f"WARNING: {warning}")

    def _brick_dangers(self, pnn: int) -> list[tuple[str, str]]:
        """What a reboot would cost GlusterFS, after the last rebooted host has had time to catch up."""
        with self._cluster(_HEAL_S if self._has_rebooted and not self._force else _SETTLE_S) as cluster:

            def find() -> list[tuple[str, str]]:
                return bricks.dangers(bricks.collect(cluster.connection, [pnn]))

            if dangers := find():
                self._progress(f"node {pnn}: waiting, because {dangers[0][1]}")
                try:
                    return cluster.until("GlusterFS can spare the host", lambda: None if find() else [])
                except TimeUp:
                    return find()
            return []

    def _upgrade(self, plan: NodePlan, prefix: str, *, is_last: bool) -> None:
        host, pnn = plan.host, plan.host.pnn
        is_own = pnn == self._own_pnn
        with self._cluster() as cluster:
            self._check_may_leave(cluster, plan)
            served = _served_addresses(cluster)
            host.mark_unfinished()
            if pnn in connected(cluster.nodes()):
                self._progress(f"{prefix}: draining")
                self._drain(cluster, plan, prefix)
        if self._package and not self._has_package(host.inspect()):
            self._progress(f"{prefix}: installing {self._package.version}")
            host.install()
        with self._cluster() as cluster:
            # The drained node still counts for the majority, and another one may have failed meanwhile.
            self._check_may_leave(cluster, NodePlan(host, is_done=False, is_unfinished=True))
        if plan.samba:
            self._progress(f"{prefix}: installing Samba {plan.samba}")
            host.patch_samba()
        if plan.reboots and is_own and is_last:
            host.finish()
            self.own_reboot = host
            return
        if plan.reboots and not is_own:
            self._progress(f"{prefix}: rebooting")
            host.begin_reboot()
            self._has_rebooted = True
            with self._cluster(_REBOOT_S) as cluster:
                cluster.until(
                    f"node {pnn} has rebooted",
                    lambda: (pnn in connected(cluster.nodes()) and host.has_rebooted()) or None,
                )
        else:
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
        self._progress(f"{prefix}: healthy with {installed.version}")

    def _drain(self, cluster: Cluster, plan: NodePlan, prefix: str) -> None:
        def show(progress: drain.Progress) -> None:
            if progress.step is drain.Step.WAITING:
                self._progress(f"{prefix}: {progress.text}")

        try:
            losses = drain.drain(
                cluster.connection,
                plan.host.pnn,
                clients_limit_s=self._clients_limit_s,
                give_up=self._give_up,
                force=self._force,
                by="ctdbctl cluster upgrade",
                # This process does not outlive the reboot of its own host, and could not resume that node.
                until_restart=True,
                on_progress=show,
            )
        except DrainEnded:
            if not plan.is_unfinished:
                plan.host.unmark_unfinished()
            raise
        if losses:
            self.warnings.append(f"on node {plan.host.pnn}, {losses}")
            self._progress(f"WARNING: {self.warnings[-1]}")

    @contextmanager
    def _cluster(self, limit_s: float = _SETTLE_S) -> Iterator[Cluster]:
        with self._connect() as connection:
            yield Cluster(connection, limit_s=limit_s)


def _can_vote(endpoint: str, key: ClusterKey) -> bool | None:
    return not arbiter.probe(endpoint, key).flags & ReplyFlag.STARTING or None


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
    # Standing risks come last among the errors.
    return (
        verdict.text if verdict.level is Level.ERROR and not verdict.findings[0].condition.code.risk else ""
    )


def _served_addresses(cluster: Cluster) -> set[str]:
    return {address for each in impact.collect(cluster.connection).nodes.values() for address in each.held}


def _started_s(cluster: Cluster, pnn: int) -> float:
    """When a node's daemon started, by its host's clock; 0 if it cannot be reached."""
    uptime = cluster.connection.ask_each(Control.UPTIME, nodes=[pnn]).get(pnn)
    return uptime.start.time_s if uptime else 0.0
