# SPDX-License-Identifier: GPL-3.0-or-later
"""smbd gives a client's open and lock to another client only if the first has lost its session."""

from __future__ import annotations

import select
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD, USER, Cluster, Samba
from ctdbpy.lab.stack import Stack, StackSpec

pytestmark = pytest.mark.timeout(600)

LIMIT_S = 90.0
ADDRESSES = [f"10.78.0.{200 + number}/24" for number in range(3)]


@contextmanager
def serving(tolerance_s: int, addresses: Sequence[str] = ()) -> Iterator[Cluster]:
    """The tolerance is shorter than the default, because each cut has to outlast it."""
    with Lab(nodes=3, clients=1) as lab:
        tunables = {"PauseTolerance": tolerance_s}
        cluster = Cluster(
            lab, "ctdbpy", tunables=tunables, public_addresses=addresses, cluster_lock=False, priority=True
        )
        # Without POSIX locks, only the cluster's databases keep two clients apart.
        samba = Samba(lab, options={"posix locking": "no"})
        cluster.configure()
        samba.configure()
        cluster.up()
        samba.add_user(USER, PASSWORD)
        for host in lab.nodes:
            samba.start(host)
        yield cluster


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with serving(1) as cluster:
        yield cluster


def public_addresses(lab: Lab, host: str) -> list[str]:
    words = lab.shell(host, "ip -brief -4 address show dev pub0").split()
    return [each.removesuffix("/24") for each in ADDRESSES if each in words]


def connect(lab: Lab, host: str) -> smb.SmbConnection:
    (address,) = public_addresses(lab, host) or [lab.address(host)]
    with lab.network("c0"):
        return smb.SmbConnection(address, "share", USER, PASSWORD)


@contextmanager
def contended(lab: Lab) -> Iterator[set[str]]:
    """A client of n0 holds an open and a lock, and clients of n1 keep asking. Yields what these have got."""
    granted: set[str] = set()
    is_over, refusals = threading.Event(), {"open": 0, "lock": 0}

    def ask(kind: str, connection: smb.SmbConnection, request: smb.Request) -> None:
        while not is_over.wait(0.05) and kind not in granted:
            try:
                connection.call(request)
                granted.add(kind)
            except smb.SmbError:
                refusals[kind] += 1

    def await_answers() -> None:
        before = dict(refusals)
        wait_until(
            "both clients have had answers",
            lambda: all(kind in granted or refusals[kind] > before[kind] + 1 for kind in refusals),
            timeout_s=LIMIT_S,
        )

    with (
        closing(connect(lab, "n0")) as holder,
        closing(connect(lab, "n1")) as opener,
        closing(connect(lab, "n1")) as locker,
        ThreadPoolExecutor(2) as pool,
    ):
        holder.call(smb.create("opened", smb.READ_AND_WRITE, smb.OPEN_IF, sharing=0))
        holder.call(
            smb.lock(
                holder.call(smb.create("locked", smb.READ_AND_WRITE, smb.OPEN_IF)).handle, 0, 1, smb.LOCK_NOW
            )
        )
        lock = smb.lock(
            locker.call(smb.create("locked", smb.READ_AND_WRITE, smb.OPEN_IF)).handle, 0, 1, smb.LOCK_NOW
        )
        askers = [
            pool.submit(ask, "open", opener, smb.create("opened", smb.READ_AND_WRITE, smb.OPEN_IF)),
            pool.submit(ask, "lock", locker, lock),
        ]
        try:
            await_answers()
            assert not granted
            yield granted
            await_answers()
        finally:
            is_over.set()
        for asker in askers:
            asker.result()


def test_the_holder_keeps_both_through_a_switch_outage_and_loses_them_with_its_node(cluster: Cluster) -> None:
    lab = cluster.lab
    with contended(lab) as granted:
        known = len(cluster.log("n1").read_text())
        for host in lab.nodes:
            lab.cut(host, "private", manner="silent")
        wait_until(
            "n1 has given up its link to n0",
            lambda: "node 0 is silent" in cluster.log("n1").read_text()[known:],
            timeout_s=LIMIT_S,
        )
        for host in lab.nodes:
            lab.mend(host)
        cluster.wait_healthy()
    assert not granted
    with contended(lab) as granted:
        lab.power_off("n0")
        wait_until("the clients of n1 have both", lambda: len(granted) == 2, timeout_s=LIMIT_S)


class Locker:
    """A client of one node that has a file open."""

    def __init__(self, stack: ExitStack, lab: Lab, host: str, name: str) -> None:
        self.connection = stack.enter_context(closing(connect(lab, host)))
        self.file = self.connection.call(smb.create(name, smb.READ_AND_WRITE, smb.OPEN_IF)).handle
        self.lock = smb.lock(self.file, 0, 1, smb.LOCK_NOW)

    def try_lock(self) -> bool:
        with suppress(smb.SmbError):
            self.connection.call(self.lock)
            return True
        return False


@contextmanager
def serving_at_public_addresses(samba: str) -> Iterator[Cluster]:
    if samba == "installed":
        with serving(3, ADDRESSES) as cluster:
            yield cluster
        return
    options, tunables = {"posix locking": "no"}, {"PauseTolerance": 3}
    with Stack(StackSpec(3, samba), "ctdbpy", smb_options=options, tunables=tunables) as stack:
        yield stack.cluster


@pytest.mark.parametrize(
    ("how", "samba"),
    [
        ("ban", "installed"),
        pytest.param("stop", "installed", marks=pytest.mark.release),
        pytest.param("shutdown", "installed", marks=pytest.mark.release),
        pytest.param("ban", "4.25", marks=pytest.mark.long),
    ],
)
@pytest.mark.ci
def test_an_address_that_leaves_while_smbd_asks_for_a_holder_ends_only_its_clients_locks(how, samba) -> None:
    with serving_at_public_addresses(samba) as cluster, ExitStack() as stack:
        lab = cluster.lab
        wait_until(
            "each node has one address",
            lambda: all(len(public_addresses(lab, host)) == 1 for host in lab.nodes),
            timeout_s=LIMIT_S,
        )
        leader = cluster.leader("n0")
        # Of two nodes that cannot reach each other, the leader bans the one with the higher number.
        staying, leaving = (host for host in lab.nodes if host != leader)
        (address,) = public_addresses(lab, leaving)
        holder, observer, rival = (Locker(stack, lab, host, "kept") for host in (staying, leader, leaving))
        leaver, successor = (Locker(stack, lab, host, "freed") for host in (leaving, leader))
        assert holder.try_lock() and leaver.try_lock()
        assert not successor.try_lock()
        # This brings the records to the rival's node. Its next request waits only for the question.
        assert not rival.try_lock()
        lab.silence(staying, leaving, "private")
        rival.connection.send(rival.lock)
        assert not select.select([rival.connection], [], [], 0.5)[0]
        if how != "ban":
            cluster.tool(leaving, how)
        wait_until(
            "another node has the address",
            lambda: any(address in public_addresses(lab, host) for host in (leader, staying)),
            timeout_s=LIMIT_S,
        )
        holder.connection.call(smb.write(holder.file, 0, b"x"))
        assert not observer.try_lock()
        holder.connection.call(smb.lock(holder.file, 0, 1, smb.UNLOCK))
        assert observer.try_lock()
        wait_until("the lock of the lost session is free", successor.try_lock, timeout_s=LIMIT_S)


@pytest.mark.long
def test_an_smbd_of_a_node_that_was_banned_for_a_moment_takes_no_lock_from_its_holder() -> None:
    options, tunables = {"posix locking": "no"}, {"PauseTolerance": 1}
    with Stack(StackSpec(3, "4.25"), "ctdbpy", smb_options=options, tunables=tunables) as stack:
        lab, cluster, is_over = stack.lab, stack.cluster, threading.Event()
        leader = cluster.leader("n0")
        staying, banned = (host for host in lab.nodes if host != leader)

        def open_at(host: str, number: int) -> tuple[smb.SmbConnection, bytes]:
            with lab.network("c0"):
                connection = smb.SmbConnection(*stack.holders()[host], stack.share, stack.user, PASSWORD)
            return connection, connection.call(
                smb.create(f"f{number}", smb.READ_AND_WRITE, smb.OPEN_IF)
            ).handle

        def contend(connection: smb.SmbConnection, file: bytes) -> None:
            with closing(connection), suppress(OSError):
                while not is_over.is_set():
                    with suppress(smb.SmbError):
                        connection.call(smb.lock(file, 0, 1, smb.LOCK_NOW))

        holders = [open_at(staying, number) for number in range(4)]
        for connection, file in holders:
            connection.call(smb.lock(file, 0, 1, smb.LOCK_NOW))
        with ThreadPoolExecutor(len(holders)) as pool:
            try:
                for number in range(len(holders)):
                    pool.submit(contend, *open_at(banned, number))
                lab.silence(staying, banned, "private")
                lab.silence(banned, staying, "private")
                text = f"node {banned[1:]} is banned"
                wait_until(text, lambda: text in cluster.log(leader).read_text(), timeout_s=LIMIT_S)
            finally:
                is_over.set()
            lab.mend(staying)
            lab.mend(banned)
            stack.wait_serving()
        for connection, file in holders:
            with closing(connection):
                connection.call(smb.write(file, 0, b"x"))
                connection.call(smb.lock(file, 0, 1, smb.UNLOCK))
