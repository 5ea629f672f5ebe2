# SPDX-License-Identifier: GPL-3.0-or-later
"""The faults of a simulated cluster: one method for each, and how often each happens.

To add one, write a method and give it a weight in `FAULTS`. `FaultInjector.heal` must repair what it breaks.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import permutations
from random import Random
from typing import Final

from ctdbpy.core.leader.partial_failures import INTERVAL_S
from ctdbpy.core.membership.promptness import WINDOW
from ctdbpy.core.state import NOBODY, Quorum
from ctdbpy.net.heartbeats.protocol import Heartbeats
from ctdbpy.policy import rules
from ctdbpy.sim.faults import intruders
from ctdbpy.sim.faults.arbiter import ARBITER_FAULTS, ArbiterFaults
from ctdbpy.sim.faults.background import BackgroundFaults
from ctdbpy.sim.faults.lost_disks import HISTORY_FAULTS, LostDisks
from ctdbpy.sim.faults.resizing import Administrator
from ctdbpy.sim.faults.survivors import SURVIVOR_FAULTS, SurvivorFaults
from ctdbpy.sim.machine.node import NEWER_VERSION, VERSION, SimNode
from ctdbpy.sim.machine.second_path import FIRST, SECOND
from ctdbpy.sim.testbed import Testbed
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import NodeFlag, RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import RecordHeader

#: Names and weights. `revive` repairs everything, so that later faults happen to a working cluster, too.
FAULTS: Final = (
    ("crash", 4),
    ("power", 4),
    ("restart", 3),
    ("shutdown", 1),
    ("pause", 3),
    ("long_pause", 3),
    ("stall", 2),
    ("slow", 2),
    ("guard_dies", 2),
    ("recover", 2),
    ("stop", 3),
    ("reset", 4),
    ("cut", 3),
    ("cut_one_way", 3),
    ("partition", 4),
    ("isolate", 4),
    ("flaky", 2),
    ("block", 3),
    ("wrong_mtu", 3),
    ("forge", 2),
    ("disk_full", 1),
    ("hung_child", 1),
    ("lock_lost", 3),
    ("lock_hangs", 1),
    ("lock_fails", 1),
    ("lock_is_slow", 1),
    ("lock_evicts", 2),
    ("crash_in_recovery", 4),
    ("crash_leader_in_recovery", 4),
    ("revive", 22),
)
#: Only in runs with fencing: machines pause at moments in which the others must not continue without them.
FENCING_FAULTS: Final = (
    ("pause_in_recovery", 5),
    ("stop_and_pause", 3),
)
#: Only in runs with a shared disk.
DISK_FAULTS: Final = (
    ("disk_cut", 6),
    ("disk_gone", 3),
    ("disk_slow", 6),
    ("isolate_and_stall", 6),
    ("lost_twice", 6),
)
#: Only in runs in which the number of nodes changes.
RESIZING_FAULTS: Final = (
    ("resize", 15),
    ("resize_in_trouble", 15),
    ("resize_absent", 5),
    ("resize_retiring", 4),
    ("resize_by_shutdowns", 8),
    ("resize_return", 6),
)
#: Only in runs in which nodes may have different cluster locks.
ODD_LOCK_FAULTS: Final = (
    ("unmount", 8),
    ("rename_lock", 5),
    ("boot_unmounted", 5),
)
#: Only in runs with public addresses. Their methods are in `ServiceFaults`.
SERVICE_FAULTS: Final = (("shared_fault", 6), ("service_fails", 4))
#: Only in runs with two sites.
SITE_FAULTS: Final = (("cut_line", 6), ("reject_line", 4), ("return_to_election", 2), ("promote", 4))
#: Only in runs with background faults. Those without a method here have one in `BackgroundFaults`.
BACKGROUND_FAULTS: Final = (
    ("retune", 6),
    ("readdress", 4),
    ("flap", 4),
    ("join_broken", 4),
    ("upgrade", 3),
    ("clock_jump", 2),
)
#: Only in runs with a second path. Each hits one of the two networks.
PATH_FAULTS: Final = (
    ("cut_first", 4),
    ("cut_first_one_way", 8),
    ("first_switch", 8),
    ("cut_second", 3),
    ("cut_second_one_way", 8),
    ("second_switch", 3),
)
#: Only in runs in which nodes probe their parts. Each lasts until about when the cluster acts on it.
PART_FAULTS: Final = (("dead_disk", 5), ("dead_port", 3), ("lossy_port", 4))
#: Only in runs whose clients open and close files.
OPEN_FAULTS: Final = (("drain", 10),)
#: In any run that names them with `--only`.
RARE_FAULTS: Final = (("upgrade", 4), ("intrude", 4), ("leave", 4), ("clock_jump", 4), ("cut_in_commit", 4))
#: The same, if the number of nodes changes.
RARE_RESIZING_FAULTS: Final = (("resize_by_force", 8),)
#: Only in runs with an arbiter, if the number of nodes changes.
ARBITER_RESIZING_FAULTS: Final = (("resize_arbiter", 15), ("resize_replacing", 8))
#: Faults in a recovery happen within this time after its start. A recovery takes a few tens of milliseconds.
WITHIN_RECOVERY_S: Final = 0.05
#: Longer than two runs of vacuuming, and than the return of a remote node.
LONG_CUT_S: Final = 5.0
#: `lost_twice` checks this often whether the node has self-fenced.
POLL_S: Final = 0.02
#: `cut_in_commit` checks this often whether the node has prepared.
COMMIT_POLL_S: Final = 0.0002
#: `stop_and_pause` pauses a stopped node within this time, in which it freezes its databases.
STOPS_WITHIN_S: Final = 0.005
#: A drain stops its node so long after it has disabled it, and then waits so long for the handover.
DISABLED_S: Final = 0.05
DRAIN_TIMEOUT_S: Final = 2.0
#: The share of drains in which a link of the node is reset, unless the run has to be lossless.
DRAIN_RESET_SHARE: Final = 0.3
#: The share of pauses, and of times between two faults, that PauseTolerance makes longer.
OUTLASTING_SHARE: Final = 0.5


class FaultInjector:
    """Breaks and repairs one cluster."""

    def __init__(self, cluster: Testbed) -> None:
        only, everyday = cluster.only_faults, cluster.has_background_faults
        self.administrator = Administrator(cluster) if cluster.is_resizing else None
        self._cluster = cluster
        self._background = BackgroundFaults(cluster)
        self.lost_disks = LostDisks(cluster)
        self.arbiter = ArbiterFaults(cluster)
        self.survivors = SurvivorFaults(cluster)
        known: tuple[tuple[str, int], ...] = FAULTS
        if cluster.switch is not None:
            known += FENCING_FAULTS
        if cluster.disk is not None:
            known += DISK_FAULTS
        if self.administrator is not None:
            known += RESIZING_FAULTS + (RARE_RESIZING_FAULTS if only else ())
        if cluster.arbiter is not None:
            known += ARBITER_FAULTS + ARBITER_RESIZING_FAULTS * (self.administrator is not None)
        if cluster.has_odd_locks:
            known += ODD_LOCK_FAULTS
        if cluster.network.remote:
            known += SITE_FAULTS
        if cluster.nodes[0].public_addresses:
            known += SERVICE_FAULTS
        if cluster.has_second_path:
            known += PATH_FAULTS
        if cluster.probes_parts:
            known += PART_FAULTS
        if cluster.has_opens:
            known += OPEN_FAULTS
        if cluster.hits_survivors:
            known += SURVIVOR_FAULTS
        if everyday:
            known += BACKGROUND_FAULTS
        if only or (everyday and self.administrator is None and not cluster.network.remote):
            known += HISTORY_FAULTS
        chosen = [(name, weight) for name, weight in known if not only or name in only]
        chosen += [(name, weight) for name, weight in RARE_FAULTS if name in only]
        self._names = [name for name, _ in chosen]
        self._weights = [weight for _, weight in chosen]
        self._world = cluster.world
        self._network = cluster.network

    def inject_one(self) -> None:
        """Inject one fault, or repair everything (`revive`)."""
        (name,) = self._world.random.choices(self._names, self._weights)
        self.lost_disks.take_snapshots()
        if name == "revive":
            self.heal()
            return
        if name.startswith("resize"):
            getattr(self.administrator, name)()
            return
        self._world.log(f"fault: {name}")
        if name.startswith("lock_"):
            self._break_lock(name)
            return
        self.inject(name, self._world.random.choice(self._cluster.nodes))

    def inject(self, name: str, node: SimNode) -> None:
        """Inject this fault at this node, if it runs."""
        if node.is_up and not node.is_paused:
            inject: Callable[[SimNode], None] = (
                getattr(self, f"_{name}", None)
                or getattr(self.lost_disks, name, None)
                or getattr(self.arbiter, name, None)
                or getattr(self.survivors, name, None)
                or getattr(self._cluster.services, name, None)
                or getattr(self._background, name)
            )
            inject(node)

    def duration_s(self, least_s: float, most_s: float) -> float:
        """A random time. Some are longer by the tolerance, or nearly no fault would cause a failover."""
        random, allowance_s = self._world.random, self._cluster.history.pause_allowance_s
        seconds = random.uniform(least_s, most_s)
        return seconds + allowance_s if allowance_s and random.random() < OUTLASTING_SHARE else seconds

    def heal(self) -> None:
        """Repair power, network, disks and the lock, and continue stopped nodes.

        Pauses and bans end by themselves.
        """
        self._background.heal()
        self.survivors.heal()
        self._cluster.services.heal()
        self._cluster.paths.heal()
        self._network.heal()
        self._cluster.lock.heal()
        if self._cluster.disk is not None:
            self._cluster.disk.heal()
        if self._cluster.arbiter is not None:
            self._cluster.arbiter.heal()
        self._cluster.lock.restore_shared_lock()
        for node in self._cluster.history.present:
            node.has_dead_port = False
            if node.version != VERSION:
                # The upgrade is undone: this node gets the version of the others again.
                self._cluster.kill(node)
            if not node.is_up:
                node.version = VERSION
                node.boot()
                continue
            if not node.workers.is_healthy:
                node.workers.heal()
            state = node.node.state
            # A node that shuts down has stopped itself.
            if (
                state.own.flags & NodeFlag.STOPPED
                and not node.is_blocked
                and state.runstate is not RunState.SHUTDOWN
            ):
                self.set_stopped(node, False)
        if any(node.version != VERSION for node in self._cluster.history.present) and self._others_run():
            # The upgraded node was spared, because it was the last one that ran.
            self.heal()

    def _others_run(self) -> bool:
        return sum(each.is_up for each in self._cluster.history.present) > 1

    def stop_node(self, node: SimNode) -> None:
        """Run `ctdb stop`. The node's volatile records count as lost, like those of a dead one."""
        # In production its clients leave when its public addresses do.
        self._cluster.kill_clients(node)
        self.set_stopped(node, True)
        self._cluster.node_gone(node)

    def set_stopped(self, node: SimNode, stopped: bool) -> None:
        """Run `ctdb stop` or `ctdb continue` for a node."""
        self._world.log(f"n{node.pnn} is {'stopped' if stopped else 'continued'}")
        self._cluster.send_control(node, Control.STOP_NODE if stopped else Control.CONTINUE_NODE)

    # -- nodes ----------------------------------------------------------------------------------

    def _crash(self, node: SimNode) -> None:
        self._cluster.kill(node)

    def _power(self, node: SimNode) -> None:
        self._cluster.kill(node, silently=True)

    def _restart(self, node: SimNode) -> None:
        self._cluster.kill(node)
        if not node.is_up:
            node.boot_later(self._world.random.uniform(0.005, 0.3))

    def _upgrade(self, node: SimNode) -> None:
        """Restart one node with another version. The others have to continue without it."""
        if all(each.version == VERSION for each in self._cluster.nodes):
            self._cluster.kill(node)
            if not node.is_up:
                node.version = NEWER_VERSION
                node.boot()

    def _shutdown(self, node: SimNode) -> None:
        if self._others_run():
            self._cluster.shut_down(node)

    def _leave(self, node: SimNode) -> None:
        """Shut a node down gracefully while the others are healthy, after its clients have ended."""
        # Remote nodes cannot take over the records of the main site's only node.
        is_needed = self._network.remote and self._cluster.history.main == [node]
        if not is_needed and not self._cluster.convergence_blockers():
            self._cluster.kill_clients(node)
            self._cluster.shut_down(node)

    def _pause(self, node: SimNode) -> None:
        node.pause(self._world.random.uniform(0.01, 0.8))

    def _long_pause(self, node: SimNode) -> None:
        node.pause(self.duration_s(1.0, 8.0))

    def _stall(self, node: SimNode) -> None:
        node.stall(self.duration_s(0.1, 6.0))

    def _slow(self, node: SimNode) -> None:
        node.slow_down(self._world.random.uniform(0.5, 3.0))

    def _clock_jump(self, node: SimNode) -> None:
        node.jump_clock(self._world.random.uniform(-7200.0, 7200.0))

    def _guard_dies(self, node: SimNode) -> None:
        node.guard.kill()

    def _recover(self, node: SimNode) -> None:
        if not node.is_blocked:
            self._cluster.request_recovery(node, is_full=self._world.random.random() < 0.5)

    def _stop(self, node: SimNode) -> None:
        active = [each for each in self._cluster.nodes if each.is_up and each.node.state.own.is_active]
        has_successor = any(each is not node and not each.is_remote for each in active)
        if has_successor and node in active and not node.is_blocked:
            self.stop_node(node)

    def _drain(self, node: SimNode) -> None:
        """As the tool does: disable the node, stop it, wait for the handover, and enable it."""
        cluster, world = self._cluster, self._world
        if node.is_remote or node.is_blocked or node.node.state.is_inactive:
            return
        running = {each: each.incarnation for each in cluster.nodes if each.is_up}
        others = [each for each in running if each is not node]

        def is_over() -> bool:
            # A node that is lost may take records with it that it has just adopted.
            is_any_lost = not all(each.is_running(incarnation) for each, incarnation in running.items())
            return is_any_lost or cluster.check_handover(node, others)

        cluster.send_control(node, Control.DISABLE_NODE)
        world.run(DISABLED_S)
        if not is_over():
            self._stop(node)
            if not cluster.history.is_lossless and world.random.random() < DRAIN_RESET_SHARE:
                world.later(world.random.uniform(0.0, WITHIN_RECOVERY_S), lambda: self._reset(node))
            world.run_until(is_over, DRAIN_TIMEOUT_S, STOPS_WITHIN_S)
        if node.is_up:
            cluster.send_control(node, Control.ENABLE_NODE)

    def _stop_and_pause(self, node: SimNode) -> None:
        self._stop(node)
        delay_s = self._world.random.uniform(0.0, STOPS_WITHIN_S)
        seconds = self.duration_s(0.3, 6.0)
        node.host_later(delay_s, lambda: node.pause(seconds))

    def _disk_full(self, node: SimNode) -> None:
        self._world.log(f"n{node.pnn} has a full disk")
        node.workers.fill_disk()

    def _hung_child(self, node: SimNode) -> None:
        self._world.log(f"n{node.pnn} has a disk that hangs")
        node.workers.hang()

    def _disk_cut(self, node: SimNode) -> None:
        assert self._cluster.disk is not None
        self._cluster.disk.cut(node.pnn)

    def _disk_gone(self, _node: SimNode) -> None:
        assert self._cluster.disk is not None
        self._cluster.disk.lose()

    def _disk_slow(self, _node: SimNode) -> None:
        assert self._cluster.disk is not None
        self._cluster.disk.slow_down()

    def _isolate_and_stall(self, node: SimNode) -> None:
        """Its daemon hangs, so a node that is cut off does not self-fence."""
        self._isolate(node)
        node.stall(self.duration_s(1.0, 8.0))

    def _lost_twice(self, node: SimNode) -> None:
        """A node is cut off, and self-fences. It loses the disk and rejoins. Then its machine pauses.

        So the disk still says that it has self-fenced.
        """
        random, incarnation, disk = self._world.random, node.incarnation, self._cluster.disk
        assert disk is not None

        def poll(times: int) -> None:
            if (block := disk.blocks.get(node.pnn)) is not None and block.answers:
                disk.cut(node.pnn)
                self._network.heal()
                self._world.later(random.uniform(1.0, 3.0), pause)
            elif times:
                self._world.later(POLL_S, lambda: poll(times - 1))

        def pause() -> None:
            if node.is_running(incarnation):
                node.pause(self.duration_s(2.0, 6.0))

        self._isolate(node)
        poll(100)

    # -- the network ----------------------------------------------------------------------------

    def _reset(self, node: SimNode) -> None:
        self._network.reset(node.pnn, self._random_peer(node))

    def _cut(self, node: SimNode) -> None:
        self._network.cut(node.pnn, self._random_peer(node))

    def _cut_one_way(self, node: SimNode) -> None:
        self._network.cut(node.pnn, self._random_peer(node), both=False)

    def _partition(self, _node: SimNode) -> None:
        numbers = [each.pnn for each in self._cluster.nodes]
        size = self._world.random.randrange(1, len(numbers))
        self._network.split(self._world.random.sample(numbers, size))

    def _isolate(self, node: SimNode) -> None:
        self._network.split([node.pnn])

    def _cut_line(self, _node: SimNode) -> None:
        self._network.cut_wan()

    def _reject_line(self, node: SimNode) -> None:
        self._network.reject_wan(node.pnn)

    def _return_to_election(self, _node: SimNode) -> None:
        """Cut the WAN link until vacuuming has deleted records, then restore it and force an election."""
        self._network.cut_wan()
        self._world.run(LONG_CUT_S)
        self._network.heal()
        for node in [each for each in self._cluster.nodes if each.is_up and each.node.state.is_leader]:
            for role in (0, 1):
                self._cluster.send_control(node, Control.SET_RECMASTERROLE, U32.pack(role))
        self._world.run(LONG_CUT_S)

    def _promote(self, node: SimNode) -> None:
        """Move the main site while all is well. No other fault happens until all nodes know of it."""
        cluster = self._cluster
        if not node.is_remote or self.administrator is not None:
            return
        self.heal()
        self._world.run(1.0)
        if not cluster.convergence_blockers():
            self._cluster.send_control(node, Control.PROMOTE)
            self._world.run(1.0)

    def _flaky(self, node: SimNode) -> None:
        self._network.make_flaky(node.pnn, self._random_peer(node))

    def _block(self, node: SimNode) -> None:
        """Firewalls drop datagrams: on one host or on all, incoming, outgoing or both."""
        random = self._world.random
        numbers = [each.pnn for each in self._cluster.nodes]
        hosts = numbers if random.random() < 0.4 else [node.pnn]
        inbound, outbound = random.choice(((True, False), (False, True), (True, True)))
        paths = permutations(numbers, 2)
        self._network.block(
            (one, other)
            for one, other in paths
            if (inbound and other in hosts) or (outbound and one in hosts)
        )

    def _wrong_mtu(self, node: SimNode) -> None:
        """Large packets are lost: at the node's switch port, on one path, or on all paths."""
        random, mtus = self._world.random, self._network.mtus
        size, where = random.choice((150, 400, 1400)), random.random()
        if where < 0.7:
            mtus.limit_port(node.pnn, size)
        elif where < 0.9:
            mtus.limit([(node.pnn, self._random_peer(node))], size)
        else:
            mtus.limit(permutations(self._network.nodes, 2), size)

    def _forge(self, node: SimNode) -> None:
        """For a while an intruder sends heartbeats from the address of another node.

        It reads all datagrams, so its own ones name the right boot id, and it sends recorded ones again. But
        it does not have the cluster key.
        """
        random, source = self._world.random, self._random_peer(node)
        boot = random.randrange(1, 1 << 64)
        intruder, replay_random = Heartbeats(source, boot), Random(boot)
        intruder.set_peers((node.pnn,))
        intruder.update(0, NOBODY, (node.pnn,), random.random() < 0.3, 1)
        if random.random() < 0.5:
            intruder.daemon_gone()

        def send() -> None:
            intruder.tick(round(self._world.now_s * 1_000_000))
            captured = self._network.recorded[node.pnn, source]
            for target, data in intruder.pop_datagrams():
                self._network.forge(source, target, data)
                if captured:
                    # The boot id of the node, in the place where heartbeats name it.
                    self._network.forge(source, target, data[:48] + captured[-1][16:24] + data[56:])
            if old := self._network.recorded[source, node.pnn]:
                self._network.forge(source, node.pnn, replay_random.choice(old))

        self._world.log(f"a stranger speaks as n{source} to n{node.pnn}")
        for number in range(random.randrange(3, 40)):
            self._world.later(0.03 * number, send)

    def _intrude(self, node: SimNode) -> None:
        """Hosts without the cluster key connect to a node with the address of another one.

        If the node accepts one of them, that one gives it the records of the other node.
        """
        source, state = self._random_peer(node), node.node.state
        self._world.log(f"strangers connect to n{node.pnn} as n{source}")
        for intruder in intruders.all_intruders(source, node.pnn):
            if intruders.is_authenticated(node.pnn, source, intruder):
                for db_id in [each.db_id for each in state.databases.values() if each.is_volatile]:
                    for key, record in node.records.tdb(db_id).traverse():
                        if RecordHeader.unpack(record).dmaster == source:
                            data = intruders.forged_migration(state.generation, source, node.pnn, db_id, key)
                            self._network.intrude(source, node.pnn, data)

    def _random_peer(self, node: SimNode) -> int:
        return self._world.random.choice([each.pnn for each in self._cluster.nodes if each is not node])

    # -- one of two networks --------------------------------------------------------------------

    def _cut_first(self, node: SimNode) -> None:
        self._cluster.paths.cut(FIRST, permutations((node.pnn, self._random_peer(node)), 2))

    def _cut_second(self, node: SimNode) -> None:
        self._cluster.paths.cut(SECOND, permutations((node.pnn, self._random_peer(node)), 2))

    def _cut_first_one_way(self, node: SimNode) -> None:
        self._cluster.paths.cut(FIRST, [(node.pnn, self._random_peer(node))])

    def _cut_second_one_way(self, node: SimNode) -> None:
        self._cluster.paths.cut(SECOND, [(node.pnn, self._random_peer(node))])

    def _first_switch(self, _node: SimNode) -> None:
        self._cluster.paths.cut(FIRST, permutations(self._network.nodes, 2))

    def _second_switch(self, _node: SimNode) -> None:
        self._cluster.paths.cut(SECOND, permutations(self._network.nodes, 2))

    # -- parts of a node ------------------------------------------------------------------------

    def _dead_disk(self, node: SimNode) -> None:
        self._hung_child(node)
        self._wait_for_comparison(node)

    def _dead_port(self, node: SimNode) -> None:
        self._world.log(f"n{node.pnn} has a dead public port")
        node.has_dead_port = True
        self._wait_for_comparison(node)

    def _lossy_port(self, node: SimNode) -> None:
        for peer in sorted(self._network.nodes.keys() - {node.pnn}):
            self._network.make_flaky(node.pnn, peer)
        self._world.run(WINDOW * INTERVAL_S)
        self._wait_for_comparison(node)

    def _wait_for_comparison(self, node: SimNode) -> None:
        self._world.run(node.node.state.rules.delay_s(rules.BAN_FOR_PART) + INTERVAL_S)

    # -- faults during a recovery --------------------------------------------------------------------

    def _crash_in_recovery(self, node: SimNode) -> None:
        victim = self._world.random.choice(self._cluster.nodes)
        self._kill_in_recovery(node, lambda: victim)

    def _crash_leader_in_recovery(self, node: SimNode) -> None:
        def leader() -> SimNode:
            known = node.node.state.leader
            return self._cluster.nodes[known] if known < len(self._cluster.nodes) else node

        self._kill_in_recovery(node, leader)

    def _cut_in_commit(self, node: SimNode) -> None:
        """The node misses the commit of a directory rebuild, and then the leader dies."""
        state, until_s = node.node.state, self._world.now_s + 4 * WITHIN_RECOVERY_S

        def cut_when_prepared() -> None:
            if state.is_following and any(each.prepared for each in state.databases.values()):
                self._cluster.network.cut(state.leader, node.pnn, both=False)
                self._world.later(
                    WITHIN_RECOVERY_S, partial(self._cluster.kill, self._cluster.nodes[state.leader])
                )
            elif self._world.now_s < until_s:
                self._world.later(COMMIT_POLL_S, cut_when_prepared)

        self._recover(node)
        cut_when_prepared()

    def _pause_in_recovery(self, node: SimNode) -> None:
        random = self._world.random
        victim = random.choice(self._cluster.nodes)
        delay_s, seconds = random.uniform(0.0, WITHIN_RECOVERY_S), self.duration_s(0.3, 6.0)
        incarnation = victim.incarnation

        def pause() -> None:
            if victim.is_running(incarnation):
                victim.pause(seconds)

        self._cluster.when_recovering(lambda: self._world.later(delay_s, pause))
        self._recover(node)

    def _kill_in_recovery(self, node: SimNode, victim: Callable[[], SimNode]) -> None:
        random = self._world.random
        delay_s, silently = random.uniform(0.0, WITHIN_RECOVERY_S), random.random() < 0.5
        self._cluster.when_recovering(
            lambda: self._world.later(delay_s, lambda: self._cluster.kill(victim(), silently=silently))
        )
        self._recover(node)

    # -- the cluster lock -----------------------------------------------------------------------------

    def _unmount(self, node: SimNode) -> None:
        self._cluster.lock.unmount(node)

    def _boot_unmounted(self, node: SimNode) -> None:
        """A node boots without its private link, and so without the cluster file system."""
        self._restart(node)
        if not node.is_up:
            self._isolate(node)
            self._cluster.lock.unmount(node)

    def _rename_lock(self, node: SimNode) -> None:
        """Restart a node with another name for the lock, because daemons read the name only when they start.

        Not if the lock is the quorum: a node that starts alone could not notice that its lock is a wrong one.
        """
        if self._cluster.quorum is Quorum.MAJORITY and self._cluster.arbiter is None:
            self._restart(node)
            self._cluster.lock.rename(node)

    def _break_lock(self, name: str) -> None:
        match name:
            case "lock_lost":
                self._cluster.lock.lose()
            case "lock_hangs":
                self._cluster.lock.hang()
            case "lock_is_slow":
                self._cluster.lock.slow_down()
            case "lock_evicts":
                self._cluster.lock.evict()
            case _:
                self._cluster.lock.refuse()
