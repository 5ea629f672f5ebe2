# SPDX-License-Identifier: GPL-3.0-or-later
"""A node serves only with mounts that work, and replaces dead ones when the cluster has admitted it."""

from __future__ import annotations

from itertools import pairwise

import pytest

from ctdbpy.core.effects import ProbeStorage, Remount
from ctdbpy.core.fencing.mounts import BACKOFF_S
from ctdbpy.core.inputs import MountState, Paused, ProbedMount, Remounted, StorageProbed
from ctdbpy.core.state import NOBODY, Quorum
from ctdbpy.wire.constants import NodeFlag
from tests.unit.core.membership.election.test_locked_clusters import LockedCluster

WORKS, SILENT, UNREACHABLE, EVICTED, CRASHED, UNMOUNTED = MountState


class Hosts(LockedCluster):
    """Node 0 has the mounts `table`, and the others have none. The last node leads."""

    def __init__(self, table=None, count=3, quorum=Quorum.MAJORITY, **changes):
        self.table = {"/nas": WORKS} if table is None else table
        self.obstacle = ""
        self.used_paths = None
        #: Why mounting fails, and the state of a new mount.
        self.error, self.new_state = "", WORKS
        #: When node 0 has tried to mount, and its last event at that time.
        self.attempts = []
        settings = {"has_storage_driver": True, "remounts": True, "cluster_lock": ""} | changes
        super().__init__(quorum, count, **settings)
        self.advance(20)

    def _send_all(self, harness, effects):
        super()._send_all(harness, effects)
        own = harness.config.pnn
        for effect in effects:
            if isinstance(effect, ProbeStorage):
                found = tuple(
                    ProbedMount(
                        at,
                        state,
                        "" if state in (WORKS, SILENT) else state.value,
                        self.obstacle,
                        at != "/other",
                    )
                    for at, state in self.table.items()
                )
                self._queue.append((own, StorageProbed(() if own else found, self.used_paths)))
            elif isinstance(effect, Remount):
                self.attempts.append((harness.now_s, harness.events[-1].name))
                for at, state in self.table.items():
                    if at in effect.mount_points or state is UNMOUNTED:
                        self.table[at] = UNMOUNTED if self.error else self.new_state
                if not self.error:
                    self.broken.discard(own)
                self._queue.append((own, Remounted(self.error)))

    def leave_out(self, **states):
        for other in range(1, len(self.nodes)):
            self.cut(0, other)
        self.advance(5)
        self.table |= {f"/{name}": state for name, state in states.items()}
        self.advance(30)

    def readmit(self):
        for other in range(1, len(self.nodes)):
            self.link(0, other)
        self.advance(20)

    def events(self):
        return [each.name for each in self.nodes[0].events]

    @property
    def state(self):
        return self.nodes[0].node.state

    @property
    def is_healthy(self):
        return not self.state.own.flags & NodeFlag.UNHEALTHY


def test_an_evicted_node_kills_its_servers_at_once_and_mounts_only_when_it_is_a_member_again():
    hosts = Hosts()
    hosts.leave_out(nas=EVICTED)
    assert (hosts.events().count("storagelost"), hosts.attempts) == (1, [])
    assert hosts.state.storage.fault.text.startswith("evicted; this node mounts it again when")
    hosts.readmit()
    assert [event for _time_s, event in hosts.attempts] == ["storagelost"]
    assert hosts.is_healthy


@pytest.mark.release
def test_a_failed_mount_is_retried_with_a_backoff_and_no_event_starts_a_server_meanwhile():
    hosts = Hosts()
    hosts.error, hosts.table["/nas"] = "no MDS", EVICTED
    hosts.advance(200)
    waits_s = [later[0] - earlier[0] for earlier, later in pairwise(hosts.attempts)]
    assert [round(each) for each in waits_s[: len(BACKOFF_S) + 1]] == [*BACKOFF_S, BACKOFF_S[-1]]
    assert "monitor" not in hosts.events()[hosts.events().index("storagelost") :]
    assert "no MDS" in hosts.state.storage.fault.text
    hosts.error = ""
    hosts.advance(BACKOFF_S[-1] + 5)
    assert hosts.is_healthy


def test_no_mount_is_made_while_a_server_cannot_be_stopped():
    hosts = Hosts()
    hosts.nodes[0].verdicts["storagelost"] = (8, "60.nfs failed")
    hosts.table["/nas"] = EVICTED
    hosts.advance(60)
    assert not hosts.attempts
    assert "60.nfs failed" in hosts.state.storage.fault.text
    hosts.nodes[0].verdicts.clear()
    hosts.advance(60)
    assert hosts.is_healthy


@pytest.mark.parametrize("state", [SILENT, UNREACHABLE])
def test_a_mount_that_is_not_known_to_be_dead_is_waited_for(state):
    hosts = Hosts({"/nas": WORKS, "/backup": UNREACHABLE})
    hosts.leave_out(nas=state)
    hosts.readmit()
    assert not hosts.is_healthy
    hosts.table["/nas"] = WORKS
    hosts.advance(10)
    assert hosts.is_healthy
    assert "storagelost" not in hosts.events()


@pytest.mark.parametrize(
    ("was_suspended", "state", "stays_healthy"),
    [(True, UNREACHABLE, False), (True, SILENT, True), (False, UNREACHABLE, True)],
)
def test_without_being_left_out_only_an_error_after_a_suspension_counts(was_suspended, state, stays_healthy):
    hosts = Hosts()
    hosts.table["/nas"] = state
    if was_suspended:
        hosts.give(0, Paused(1.0))
    hosts.advance(12)
    assert hosts.is_healthy is stays_healthy


@pytest.mark.parametrize(
    ("remounts", "obstacle", "reason"),
    [(False, "", "'remount' is false"), (True, "it has no line in /etc/fstab", "no line in /etc/fstab")],
)
def test_a_mount_that_this_node_may_not_or_cannot_replace_waits_for_the_administrator(
    remounts, obstacle, reason
):
    hosts = Hosts(remounts=remounts)
    hosts.obstacle = obstacle
    hosts.leave_out(nas=EVICTED)
    hosts.readmit()
    assert reason in hosts.state.storage.fault.text
    assert hosts.state.storage.keeps_dead_mount
    for table in ({}, {"/nas": WORKS}):
        assert not hosts.is_healthy
        hosts.table = table
        hosts.advance(10)
        assert not hosts.state.storage.keeps_dead_mount
    assert hosts.is_healthy
    assert "storagelost" not in hosts.events()


def test_a_mount_that_no_share_uses_stops_no_server():
    hosts = Hosts({"/nas": WORKS, "/other": WORKS})
    hosts.table["/other"] = EVICTED
    hosts.advance(60)
    assert (hosts.is_healthy, "storagelost" in hosts.events()) == (True, False)
    hosts.leave_out(nas=EVICTED)
    hosts.readmit()
    assert (hosts.is_healthy, hosts.table) == (True, {"/nas": WORKS, "/other": EVICTED})


def test_a_mount_that_no_share_uses_is_replaced_if_it_was_evicted_with_the_node():
    hosts = Hosts({"/nas": WORKS, "/other": WORKS})
    hosts.leave_out(nas=EVICTED, other=EVICTED)
    hosts.readmit()
    assert (hosts.is_healthy, hosts.table) == (True, {"/nas": WORKS, "/other": WORKS})


@pytest.mark.parametrize("event", ["startrecovery", "recovered"])
def test_a_recovery_script_that_needs_the_dead_mount_does_not_keep_the_node_out(event):
    hosts = Hosts()
    hosts.leave_out(nas=EVICTED)
    hosts.nodes[0].verdicts[event] = (8, "90.site failed")
    hosts.readmit()
    assert len(hosts.attempts) == 1


def test_a_crashed_client_is_replaced_only_if_a_check_fails():
    hosts = Hosts()
    hosts.table["/nas"] = CRASHED
    hosts.advance(60)
    assert (hosts.is_healthy, hosts.attempts) == (True, [])
    hosts.nodes[0].verdicts["monitor"] = (8, "50.samba failed")
    hosts.advance(20)
    assert len(hosts.attempts) == 1


def test_without_a_mount_the_servers_of_a_node_that_was_left_out_get_new_sessions():
    hosts = Hosts({})
    hosts.leave_out()
    hosts.readmit()
    assert (hosts.events().count("storagelost"), hosts.attempts, hosts.is_healthy) == (1, [], True)


@pytest.mark.parametrize("state", [EVICTED, CRASHED, UNMOUNTED])
@pytest.mark.parametrize(("lock", "next_event"), [("", "startup"), ("/nas/lock", "init")])
def test_a_daemon_that_starts_on_a_dead_mount_replaces_it_before_anything_needs_it(state, lock, next_event):
    hosts = Hosts({"/nas": state}, cluster_lock=lock)
    assert len(hosts.attempts) == 1
    assert next_event not in hosts.events()[: hosts.events().index("storagelost")]
    assert hosts.is_healthy


def test_a_mount_that_has_never_worked_is_replaced_only_once():
    hosts = Hosts()
    hosts.new_state = hosts.table["/backup"] = EVICTED
    hosts.advance(100)
    assert (len(hosts.attempts), hosts.is_healthy) == (1, True)


def test_a_node_that_needs_its_cluster_lock_to_lead_mounts_without_a_leader():
    hosts = Hosts(count=2, quorum=Quorum.LOCK, cluster_lock="/nas/lock")
    hosts.kill(0)
    hosts.advance(10)
    hosts.restart(0)
    hosts.advance(20)
    hosts.broken.add(0)
    hosts.error = "no MDS"
    hosts.kill(1)
    hosts.table["/nas"] = EVICTED
    hosts.advance(20)
    assert (hosts.state.leader, bool(hosts.attempts)) == (NOBODY, True)
    # The local disk has the lock's directory, too.
    hosts.broken.clear()
    hosts.disks[0] = "ext4"
    hosts.nodes[0].node.components.cluster_lock.was_mounted = False
    hosts.advance(20)
    assert hosts.state.leader == NOBODY
    hosts.error = ""
    hosts.disks.clear()
    hosts.advance(60)
    assert (hosts.state.leader, hosts.is_healthy) == (0, True)


def test_a_dead_mount_that_is_unmounted_counts_only_while_something_needs_it():
    hosts = Hosts({"/nas": WORKS, "/archive": WORKS})
    hosts.obstacle = "it has no line in /etc/fstab"
    hosts.table["/archive"] = EVICTED
    hosts.advance(10)
    del hosts.table["/archive"]
    for used_paths in (None, ("/nas", "/archive"), ("/nas", "/archive/lock")):
        hosts.used_paths = used_paths
        hosts.advance(10)
        assert "not mounted any more" in hosts.state.storage.fault.text
    hosts.used_paths = ("/nas", "/archive2")
    hosts.advance(10)
    assert not hosts.state.storage.fault
