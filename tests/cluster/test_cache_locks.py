# SPDX-License-Identifier: GPL-3.0-or-later
"""Locks through the cache are the main site's: two offices see each other's."""

from __future__ import annotations

import signal
from collections.abc import Iterator

import pytest

from ctdbpy.lab import HostProcess, Lab, wait_until
from ctdbpy.lab.bed import EXPORT, Bed
from tests.cluster.cache_stage import LIMIT_S, SERVER, SHARE, Stage
from tests.cluster.handover import lock_node, logged, other_than
from tests.cluster.nfs_stage import add_open_export

OTHER = "c1"
#: Holds the bytes 0 to 9 and 20 to 29. SIGUSR1 makes it write.
HOLD = """
import fcntl, os, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
fd = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
fcntl.lockf(fd, fcntl.LOCK_EX, 30)
fcntl.lockf(fd, fcntl.LOCK_UN, 10, 10)
print("locked", flush=True)
signal.sigwait([signal.SIGUSR1])
os.write(fd, b"late")
"""
TRY = """
import errno, fcntl, json, os, sys
fd = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
def outcome(call, *arguments):
    try:
        call(fd, *arguments)
    except OSError as error:
        return errno.errorcode[error.errno]
now = fcntl.LOCK_EX | fcntl.LOCK_NB
whole = [outcome(os.lockf, os.F_TEST, 0), outcome(fcntl.flock, now), outcome(fcntl.flock, fcntl.LOCK_UN)]
print(json.dumps(whole[:2] + [outcome(fcntl.lockf, now, 10, start) for start in (0, 10, 20)]))
"""
HELD = ["EACCES", "EAGAIN", "EAGAIN", None, "EAGAIN"]
FREE = [None] * 5
COUNT = """
import fcntl, os, time
fd, log = os.open("counter", os.O_RDWR), os.open("counter", os.O_WRONLY | os.O_APPEND)
for _ in range(50):
    fcntl.lockf(fd, fcntl.LOCK_EX)
    os.write(log, b"+")
    os.pwrite(fd, b"%5d" % (int(os.pread(fd, 5, 0)) + 1), 0)
    fcntl.lockf(fd, fcntl.LOCK_UN)
    time.sleep(0.005)
"""


@pytest.fixture
def stage() -> Iterator[Stage]:
    with Lab(nodes=1, clients=2) as lab:
        stage = Stage(lab)
        stage.start_server()
        stage.mount("--write-back")
        stage.mount("--max-age", "600", host=OTHER)
        yield stage


def _hold(stage: Stage, name: str, host: str = "c0") -> HostProcess:
    stage.log.write_text("")
    holder = stage.start(HOLD, name, host=host)
    wait_until("the holder speaks", lambda: stage.log.read_text().endswith("\n"), timeout_s=LIMIT_S)
    assert stage.log.read_text() == "locked\n"
    return holder


@pytest.mark.release
def test_two_offices_that_count_under_a_lock_lose_no_step(stage: Stage) -> None:
    (stage.share / "counter").write_text("    0")
    counters = [stage.start(COUNT, host=host) for host in stage.lab.clients]
    assert [each.wait(timeout_s=LIMIT_S) for each in counters] == [0, 0], stage.log.read_text()
    assert (stage.share / "counter").read_text() == "  100" + "+" * 100


@pytest.mark.long
def test_a_lock_ends_with_its_program_and_with_the_next_mount_after_a_killed_cache(stage: Stage) -> None:
    for kills_cache in (False, True):
        holder = _hold(stage, "ends")
        assert stage.run(TRY, "ends", host=OTHER) == HELD
        if kills_cache:
            stage.kill()
            stage.mount("--write-back")
        holder.kill()
        wait_until("the lock is free", lambda: stage.run(TRY, "ends", host=OTHER) == FREE, timeout_s=LIMIT_S)


@pytest.mark.long
def test_without_a_lock_manager_locks_are_refused(stage: Stage) -> None:
    with stage.mounted(host=SERVER, source=SHARE):
        assert stage.run(TRY, "refused", host=SERVER) == ["ENOLCK"] * 5
        assert stage.status(host=SERVER)["refused_locks"] == 5


@pytest.mark.long
def test_a_program_whose_lock_is_lost_cannot_write(stage: Stage) -> None:
    holder = _hold(stage, "lost")
    stage.lab.cut("c0", "public", manner="silent")
    assert stage.server
    stage.server.kill()
    stage.start_server()
    _hold(stage, "lost", OTHER)
    stage.lab.mend("c0")
    stage.wait_for("lost_locks", 1)
    holder.signal(signal.SIGUSR1)
    assert holder.wait(timeout_s=LIMIT_S) == 1
    assert "Input/output error" in stage.log.read_text()


@pytest.mark.long
@pytest.mark.timeout(600)
def test_a_lock_is_reclaimed_when_the_lock_node_dies() -> None:
    with Bed(3, [], clients=2) as bed:
        add_open_export(bed)
        stage, lost = Stage(bed.lab), lock_node(bed)
        (address,) = bed.holders()[lost]
        for host in bed.lab.clients:
            stage.mount(host=host, source=f"{address}:{EXPORT}")
        bed.wait_no_grace()
        _hold(stage, "kept")

        def is_held_after_the_grace_period() -> bool:
            is_over = logged(bed, "have reclaimed") and bed.is_in_grace(other_than(bed, lost)) is False
            assert stage.run(TRY, "kept", host=OTHER, timeout_s=2 * LIMIT_S) == HELD
            return bool(is_over)

        bed.lab.power_off(lost)
        wait_until("the grace period is over", is_held_after_the_grace_period, timeout_s=4 * LIMIT_S)
        assert stage.status()["lost_locks"] == 0
