# SPDX-License-Identifier: GPL-3.0-or-later
"""With the product as shipped, Linux clients keep their NFS locks against rivals, and get no error.

Each public address has a holder, whose rival uses the next address. Each event hits the lock node. The events
share one lab. After a failure its logs are kept in .dev/results, and the next event gets a new lab.
"""

from __future__ import annotations

from contextlib import ExitStack, contextmanager

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import EXPORT, Bed
from ctdbpy.lab.stack import StackSpec
from tests.cluster.linux_lockers import LinuxLockers, logs_kept, ring
from tests.cluster.nfs_failover import assert_locked, lock_node_of

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

TIMEOUT_S = 240


class Site(ExitStack):
    """NFS-Ganesha on CephFS with its clients, built when an event needs it."""

    bed = lockers = None

    @contextmanager
    def used_for(self, name):
        try:
            if is_new := self.bed is None:
                self.bed = self.enter_context(Bed(StackSpec(3, "4.25", "cephfs"), ["nfs"]))
                self.lockers = LinuxLockers(self.bed.lab, EXPORT, ring(self.bed.addresses))
                self.callback(self.lockers.close)
            with logs_kept(name, self.bed, self.lockers):
                if is_new:
                    self.lockers.boot()
                yield self.bed, self.lockers
        except BaseException:
            self.bed = None
            self.close()
            raise


@pytest.fixture(scope="module")
def site():
    with Site() as site:
        yield site


# -- events: the clients are checked at each `yield`, and when the cluster is whole again -------------------


def wait_taken_over(bed, host):
    def is_taken_over():
        return all(bed.host_of(address) not in (host, None) for address in bed.addresses)

    wait_until(f"other nodes have the address of {host}", is_taken_over, timeout_s=TIMEOUT_S, pause_s=0.5)


def power_loss_and_failback(bed, host, _other):
    bed.lab.power_off(host)
    wait_taken_over(bed, host)
    yield
    bed.boot(host)


def drain(bed, host, other):
    bed.ctl(f"node drain {host[1:]} --yes", other)
    wait_taken_over(bed, host)
    yield
    bed.ctl(f"node resume {host[1:]}", other)


def ip_move(bed, host, other):
    (address,) = bed.holders()[host]
    bed.ctl(f"ip move {address} {other[1:]}")
    wait_taken_over(bed, host)
    yield
    bed.ctl(f"ip move {address} {host[1:]}")


def ban(bed, host, other):
    bed.ctl(f"node ban {host[1:]} --seconds 3600 --yes", other)
    wait_taken_over(bed, host)
    yield
    bed.ctl(f"node resume {host[1:]}", other)


def daemon_stop(bed, host, _other):
    bed.stop_daemon(host)
    wait_taken_over(bed, host)
    yield
    bed.start_daemon(host)


def daemon_restart(bed, host, _other):
    bed.restart_daemon(host)
    yield


def daemon_kill(bed, host, _other):
    bed.kill_daemon(host)
    yield


def server_kill(bed, host, _other):
    bed.kill_nfs_server(host)
    yield


def power_cut_of_all(bed, _host, _other):
    bed.on_all_nodes(bed.lab.power_off)
    bed.on_all_nodes(bed.boot)
    yield


def go_through(event, bed, lockers):
    with lockers.holding():
        host = lock_node_of(bed.lab.shell)
        other = next(each for each in bed.lab.nodes if each != host)
        print(f"{event.__name__} hits {host}; the addresses are at {bed.holders()}", flush=True)
        for _ in event(bed, host, other):
            lockers.check()
            print("the locks are kept; the cluster becomes whole", flush=True)
        bed.lab.wait_for(host, "ctdb nodestatus all", timeout_s=TIMEOUT_S)
        bed.wait_balanced()
        bed.wait_no_grace()
        lockers.check()
        assert_locked(bed.lab.shell, lockers.contested_files())


@pytest.mark.parametrize(
    "event",
    [
        pytest.param(power_loss_and_failback, marks=pytest.mark.release(large=True)),
        drain,
        ip_move,
        ban,
        daemon_stop,
        daemon_restart,
        daemon_kill,
        server_kill,
        power_cut_of_all,
    ],
)
def test_locks_are_kept_through(site, event):
    with site.used_for(event.__name__) as (bed, lockers):
        go_through(event, bed, lockers)
