# SPDX-License-Identifier: GPL-3.0-or-later
"""One node of ours under faults: smbd is killed, the daemon is killed, a database file is damaged."""

from __future__ import annotations

import re

import pytest

from ctdbpy.lab import wait_until
from tests.interop.conftest import OUR_FLAVOUR, tiers
from tests.interop.masks import check_same, masked
from tests.interop.stand import LIMIT_S, USER, Stand

_HOLDING_TRIES = 2000

# Prints the value that was committed last. The next one may be in the database or not.
COUNT = """
n=0
while n=$((n + 1)); do
    ctdb pstore counter.tdb count $n || exit
    echo $n
done
"""

SHUTDOWN = [
    "ctdb attach kept.tdb persistent",
    "ctdb attach lost.tdb",
    "ctdb attach copied.tdb replicated",
    "ctdb pstore kept.tdb key value",
    "ctdb pstore copied.tdb key value",
    "ctdb writekey lost.tdb key value",
    "ctdb shutdown",
]

#: Asked after the daemon has ended, because Debian's tool does not wait for that.
WITHOUT_DAEMON = [
    "ctdb status",
    "ctdb -X status",
    "ctdb pnn",
    "ctdb shutdown",
    "ctdb listnodes",
    "ls /run/ctdb/ctdbd.pid",
    "ls /var/lib/ctdb/persistent /var/lib/ctdb/volatile",
]

AFTERWARDS = [
    "ctdb status",
    "ctdb getdbmap",
    "ctdb pfetch kept.tdb key",
    "ctdb getdbseqnum kept.tdb",
    "ctdb attach lost.tdb",
    "ctdb catdb lost.tdb",
    "ctdb attach copied.tdb replicated",
    "ctdb catdb copied.tdb",
]


@pytest.mark.release
def test_a_shutdown_and_a_new_start_say_the_same(fresh_pair, transcripts):
    def restart(stand):
        pid = stand.cluster.pid("n0")
        before = stand.converse(SHUTDOWN)
        stand.cluster.wait_gone("n0", pid)
        before += stand.converse(WITHOUT_DAEMON)
        stand.cluster.start("n0")
        stand.cluster.wait_healthy()
        # Debian's daemon leaves its socket behind (connection refused), ours removes it (no such file).
        before = re.sub(r"(?<=connect\(\) failed, errno=)(111|2)$", "<either>", before, flags=re.MULTILINE)
        return masked(before + stand.converse(AFTERWARDS))

    ours, debians = transcripts(fresh_pair, restart)
    check_same(ours, debians)
    assert "! Failed to connect to CTDB daemon (/run/ctdb/ctdbd.socket)" in ours
    assert "$ ctdb pfetch kept.tdb key\nvalue\n" in ours


@pytest.mark.long
def test_an_smbd_killed_while_it_holds_a_record_lock_leaves_the_database_usable(fresh: Stand) -> None:
    fresh.serve()
    fresh.keep_busy("busy.txt")
    pid = _session_pid(fresh)
    _stop_while_holding(fresh, pid)
    # A paused process holds the lock: the daemon has to answer nevertheless.
    assert fresh.cluster.tool("n0", "ping").stdout.startswith("response from 0 ")
    fresh.cluster.tool("n0", "attach", "other.tdb")
    fresh.cluster.tool("n0", "writekey", "other.tdb", "key", "value")
    fresh.lab.run("n0", ["kill", "-KILL", pid], timeout_s=LIMIT_S)
    fresh.smbclient("put /etc/hosts busy.txt; get busy.txt /tmp/busy.back; rm busy.txt")
    assert (
        fresh.lab.path("c0", "/tmp/busy.back").read_bytes() == fresh.lab.path("c0", "/etc/hosts").read_bytes()
    )
    assert pid not in _holders(fresh)
    wait_until(
        "nobody has a file open",
        lambda: "Dumped 0 records" in fresh.cluster.tool("n0", "catdb", "locking.tdb").stdout,
        timeout_s=LIMIT_S,
    )


@pytest.mark.release
def test_a_daemon_killed_amid_commits_keeps_every_commit_it_confirmed(fresh: Stand) -> None:
    fresh.cluster.tool("n0", "attach", "counter.tdb", "persistent")
    fresh.cluster.tool("n0", "attach", "still.tdb", "persistent")
    fresh.cluster.tool("n0", "pstore", "still.tdb", "key", "value")
    log = fresh.lab.path("n0", "/tmp/counted")
    counting = fresh.lab.spawn("n0", ["sh", "-c", COUNT], log)
    wait_until("some commits are confirmed", lambda: len(log.read_text().split()) > 10, timeout_s=LIMIT_S)
    fresh.cluster.kill("n0")
    assert counting.wait(timeout_s=LIMIT_S) != 0
    confirmed = max(int(word) for word in log.read_text().split() if word.isdigit())
    assert fresh.lab.path("n0", "/run/ctdb/ctdbd.socket").is_socket(), "the new daemon finds a stale socket"
    fresh.cluster.start("n0")
    fresh.cluster.wait_healthy()
    assert int(fresh.cluster.tool("n0", "pfetch", "counter.tdb", "count").stdout) in (
        confirmed,
        confirmed + 1,
    )
    assert fresh.cluster.tool("n0", "pfetch", "still.tdb", "key").stdout == "value\n"
    assert fresh.cluster.tool("n0", "getdbseqnum", "still.tdb").stdout == "0x1\n"
    fresh.cluster.tool("n0", "pstore", "counter.tdb", "count", "done")
    assert fresh.cluster.tool("n0", "pfetch", "counter.tdb", "count").stdout == "done\n"


@pytest.mark.release
def test_an_smbd_that_asks_its_daemon_for_nothing_ends_with_it(fresh: Stand) -> None:
    """A node whose daemon has exited is not fenced, so its smbd must not go on alone."""
    fresh.serve()
    fresh.hold("held.txt")
    pid = _session_pid(fresh)
    fresh.cluster.kill("n0")
    fresh.cluster.wait_gone("n0", int(pid))
    fresh.cluster.start("n0")
    fresh.cluster.wait_healthy()
    fresh.samba.start("n0")
    fresh.smbclient("put /etc/hosts held.txt")


@pytest.mark.long
def test_a_second_daemon_is_refused_and_the_first_continues(fresh: Stand) -> None:
    pid = fresh.cluster.pid("n0")
    second = fresh.cluster.start_second("n0")
    if OUR_FLAVOUR != "debian":  # Debian's moves to the background before it finds out.
        assert second.returncode != 0
        assert str(pid) in second.stderr, "it says who runs already"
    assert fresh.cluster.pid("n0") == pid
    assert fresh.cluster.tool("n0", "getpid").stdout == f"{pid}\n"


@pytest.mark.release
@pytest.mark.skipif(
    OUR_FLAVOUR == "debian", reason="Debian's daemon aborts at start with one corrupt database"
)
@pytest.mark.parametrize(
    "damage", tiers(["rotten inside", "no database at all"], long=["no database at all"])
)
def test_a_corrupt_persistent_database_is_refused_by_name_and_the_others_attach(
    fresh: Stand, damage: str
) -> None:
    for name in ("good.tdb", "bad.tdb"):
        fresh.cluster.tool("n0", "attach", name, "persistent")
        fresh.cluster.tool("n0", "pstore", name, "key", "value")
    fresh.cluster.stop("n0")
    path = fresh.lab.path("n0", "/var/lib/ctdb/persistent/bad.tdb.0")
    rotten = bytearray(path.read_bytes())
    if damage == "rotten inside":
        rotten[4096::3] = bytes(byte ^ 0x5A for byte in rotten[4096::3])
    else:
        rotten = bytearray(b"this is no database\n" * 100)
    path.write_bytes(rotten)
    fresh.cluster.log("n0").unlink()
    fresh.cluster.start("n0")
    fresh.cluster.wait_healthy()
    assert fresh.cluster.tool("n0", "pfetch", "good.tdb", "key").stdout == "value\n"
    assert fresh.cluster.tool("n0", "attach", "bad.tdb", "persistent", check=False).returncode != 0
    assert fresh.cluster.tool("n0", "pfetch", "bad.tdb", "key", check=False).returncode != 0
    said = fresh.cluster.log("n0").read_text().splitlines()
    assert any("bad.tdb" in line and "corrupt" in line.lower() for line in said), "\n".join(said)
    kept = [each.read_bytes() for each in path.parent.glob("bad.tdb*")]
    assert bytes(rotten) in kept, "what may still be saved by hand is not thrown away"
    fresh.cluster.tool("n0", "pstore", "good.tdb", "key", "more")


def _stop_while_holding(stand: Stand, pid: str) -> None:
    """SIGSTOP smbd again and again until it is stopped while it holds the lock of a record in locking.tdb."""
    for _ in range(_HOLDING_TRIES):
        stand.lab.run("n0", ["kill", "-STOP", pid], timeout_s=LIMIT_S)
        if pid in _holders(stand):
            return
        stand.lab.run("n0", ["kill", "-CONT", pid], timeout_s=LIMIT_S)
    pytest.fail(f"smbd was never caught with a record locked, in {_HOLDING_TRIES} tries")


def _session_pid(stand: Stand) -> str:
    status = stand.lab.run("n0", ["smbstatus", "-p"], timeout_s=LIMIT_S).stdout
    session = re.search(rf"^(?:0:)?(\d+) +{USER} ", status, re.MULTILINE)
    assert session, status
    return session[1]


def _holders(stand: Stand) -> set[str]:
    """The processes that hold a chain of locking.tdb, from the robust mutexes in its file."""
    argv = ["/usr/libexec/ctdb/tdb_mutex_check", "/var/lib/ctdb/volatile/locking.tdb.0"]
    return set(re.findall(r"pid=(\d+)", stand.lab.run("n0", argv, timeout_s=LIMIT_S).stdout))
