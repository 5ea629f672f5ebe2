# SPDX-License-Identifier: GPL-3.0-or-later
"""70.iscsi with stubs for tgtd and tgtadm: the effects of each event, and the error messages.

The public address is 127.0.0.1, which every machine has. The daemon is a socket that answers with its node
number.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import signal
import socket
import struct
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

from ctdbpy.config.services.iscsi_targets import parse
from ctdbpy.errors import ProtocolError, ServiceError
from ctdbpy.host.process.children import Children
from ctdbpy.lab import waiting
from ctdbpy.runtime import checks
from ctdbpy.servers.iscsi import events, health, launch, stgt, supervisor_client
from ctdbpy.servers.iscsi.portal import Portal
from ctdbpy.wire import packets
from tests.unit.runtime.stand import Ended, Stand

pytestmark = pytest.mark.release

LIMIT_S = 30.0
ADDRESS = "127.0.0.1"
TARGETS = """\
targets:
- name: iqn.2026-11.com.example:mail
  address: 127.0.0.1
  initiators: [iqn.2026-11.com.example:host]
  luns:
  - number: 1
    file: {disk}
"""


def wait_until(claim: str, probe: Callable[[], bool]) -> None:
    waiting.wait_until(claim, probe, timeout_s=LIMIT_S)


class Daemon:
    """Answers every control with status 0, which is its node number, until it is closed."""

    def __init__(self, path: Path) -> None:
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(str(path))
        self._listener.listen()
        self._clients: list[socket.socket] = []
        self._thread = threading.Thread(target=self._accept)
        self._thread.start()

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            self._clients.append(client)
            # The agent connects, too, and asks nothing.
            threading.Thread(target=self._answer, args=(client,), daemon=True).start()

    def _answer(self, client: socket.socket) -> None:
        with suppress(OSError, ProtocolError):
            asked = packets.decode(client.recv(4096))
            client.sendall(packets.ReplyControl(0, 0, 0, asked.reqid, 0).encode(padded=False))

    def close(self) -> None:
        # Closing alone does not wake the thread that waits for a connection.
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self._thread.join(LIMIT_S)
        for client in self._clients:
            client.shutdown(socket.SHUT_RDWR)
            client.close()
        self._clients.clear()


class Iscsi:
    """A stand with one target and its disk."""

    def __init__(self, directory: Path) -> None:
        self.stand = Stand(directory)
        self.disk = directory / "disk"
        self.disk.write_bytes(bytes(4096))
        self.file = self.stand.base / "iscsi.yaml"
        self.declare()
        (self.stand.base / "public_addresses").write_text(f"{ADDRESS}/8 lo\n")
        self.state = self.stand.state / "lasting" / "iscsi"
        self.stand.program("tgtd", "exec sleep 600")
        self.stand.program("tgtadm", "")
        self.stand.program("ip", f"echo '1: lo inet {ADDRESS}/8'")
        self._socket = directory / "socket"
        self.daemon = Daemon(self._socket)
        self._is_open = True

    def declare(self, text: str = TARGETS) -> None:
        self.file.write_text(text.format(disk=self.disk))

    def run(self, event: str, *arguments: str, **options: str) -> Ended:
        return self.stand.run("70.iscsi", event, *arguments, CTDB_SOCKET=str(self._socket), **options)

    def hang_up(self) -> None:
        """End the daemon."""
        if self._is_open:
            self.daemon.close()
        self._is_open = False

    @property
    def tgtd(self) -> int:
        """The process that has the address, 0 if there is none."""
        return supervisor_client.lock_holder(self.state / f"{ADDRESS}.note")

    @property
    def keeper(self) -> int:
        return supervisor_client.lock_holder(self.state / "keeper")

    def phase(self) -> str:
        return str(supervisor_client.send_request(self.state, "status")[ADDRESS]["phase"])

    def fails_again(self) -> bool:
        """Whether tgtd has failed more than once. The second attempt follows at once."""
        return int(supervisor_client.send_request(self.state, "status")[ADDRESS]["failures"]) > 1

    def start(self) -> None:
        assert self.run("startup") == Ended(0, "")
        wait_until("it serves", lambda: self.phase() == "serving")

    def close(self) -> None:
        if self.state.exists():
            events._kill_all(self.state)
        self.hang_up()


@pytest.fixture
def iscsi(tmp_path: Path) -> Iterator[Iscsi]:
    made = Iscsi(tmp_path)
    yield made
    made.close()


EVENTS = [
    ("startup",),
    ("monitor",),
    ("takeip", "lo", ADDRESS, "8"),
    ("updateip", "lo", "lo", ADDRESS, "8"),
    ("releaseip", "lo", ADDRESS, "8"),
    ("ipreallocated",),
    ("shutdown",),
    ("init",),
]


@pytest.mark.parametrize("event", EVENTS, ids=lambda event: event[0])
def test_without_targets_there_is_nothing_to_do(iscsi: Iscsi, event: tuple[str, ...]) -> None:
    iscsi.file.unlink()
    assert iscsi.run(*event) == Ended(0, "")
    assert iscsi.stand.calls() == [f"ip -o address show to {ADDRESS}"] * (event[0] == "takeip")


# -- serving ------------------------------------------------------------------------------------------------


def test_a_tgtd_locks_its_disk_and_opens_its_portal_last(iscsi: Iscsi) -> None:
    iscsi.start()
    assert supervisor_client.lock_holder(iscsi.disk) == iscsi.tgtd != 0
    told = iscsi.stand.calls("tgtadm")
    assert told[-1].endswith(f"--mode portal --param portal={ADDRESS}:3260")
    assert [line.split()[6] for line in told[1:]] == [
        "target",
        "logicalunit",
        "logicalunit",
        "target",
        "portal",
    ]
    assert (iscsi.state / "declared.json").stat().st_mode & 0o77 == 0


def test_a_tgtd_that_ends_is_started_again(iscsi: Iscsi) -> None:
    iscsi.start()
    first = iscsi.tgtd
    os.kill(first, signal.SIGKILL)
    wait_until("there is another", lambda: iscsi.tgtd not in (0, first) and iscsi.phase() == "serving")
    said = (iscsi.stand.directory / "log").read_text()
    assert f"ERROR: iscsi: cannot serve '{ADDRESS}' without interruption: its tgtd exited" in said
    assert f"NOTICE: iscsi: '{ADDRESS}' is serving" in said


def test_a_released_address_has_no_tgtd_until_it_is_taken_again(iscsi: Iscsi) -> None:
    iscsi.start()
    assert iscsi.run("releaseip", "lo", ADDRESS, "8") == Ended(0, "")
    assert iscsi.tgtd == 0
    assert supervisor_client.lock_holder(iscsi.disk) == 0
    assert iscsi.run("monitor") == Ended(
        1, f"cannot serve '{ADDRESS}': it is on this node, but was released; run 'ctdb ipreallocate'\n"
    )
    assert iscsi.run("takeip", "lo", ADDRESS, "8") == Ended(0, "")
    wait_until("it serves", lambda: iscsi.phase() == "serving")
    assert iscsi.run("releaseip", "lo", ADDRESS, "8") == Ended(0, "")
    assert iscsi.run("ipreallocated") == Ended(0, "")
    wait_until("it serves", lambda: iscsi.phase() == "serving")
    assert iscsi.run("releaseip", "lo", "192.0.2.77", "8") == Ended(0, "")
    assert iscsi.tgtd


def test_a_release_works_without_a_paused_keeper(iscsi: Iscsi) -> None:
    iscsi.start()
    os.kill(iscsi.keeper, signal.SIGSTOP)
    done = iscsi.run("releaseip", "lo", ADDRESS, "8")
    assert done.status == 0
    assert done.said.startswith("cannot ask the iSCSI supervisor: no answer to 'release 127.0.0.1' within")
    assert (iscsi.keeper, iscsi.tgtd, supervisor_client.lock_holder(iscsi.disk)) == (0, 0, 0)


def test_monitor_ends_a_paused_keeper_and_its_tgtds(iscsi: Iscsi) -> None:
    iscsi.start()
    keeper, tgtd = iscsi.keeper, iscsi.tgtd
    os.kill(keeper, signal.SIGSTOP)
    done = iscsi.run("monitor", CTDB_ISCSI_TIMEOUT="1")
    assert done == Ended(1, "cannot ask the iSCSI supervisor: no answer to 'status' within 1 s\n")
    wait_until("both are gone", lambda: iscsi.keeper == 0 and not _runs(tgtd))
    done = iscsi.run("monitor")
    assert "the iSCSI supervisor had exited, and was restarted" in done.said
    assert iscsi.keeper not in (0, keeper)


def test_monitor_waits_for_a_directory_that_stalls(iscsi: Iscsi) -> None:
    iscsi.start()
    lock = iscsi.state / "directory-check"
    with ThreadPoolExecutor() as pool:
        # A child that hangs in the file system keeps this lock.
        with checks.locked(lock):
            done = pool.submit(iscsi.run, "monitor", CTDB_ISCSI_TIMEOUT="1")
            waiter = re.compile(rf"-> FLOCK .*:{lock.stat().st_ino} ")
            wait_until("it waits", lambda: waiter.search(Path("/proc/locks").read_text()))
        assert "cannot reach the iSCSI directory" not in done.result().said


def test_when_the_daemon_ends_the_keeper_and_all_tgtds_end(iscsi: Iscsi) -> None:
    iscsi.start()
    tgtd = iscsi.tgtd
    iscsi.hang_up()
    wait_until("nothing is left", lambda: iscsi.keeper == 0 and not _runs(tgtd))
    assert (
        "the daemon has closed the connection: stopping all tgtds"
        in (iscsi.stand.directory / "log").read_text()
    )
    done = iscsi.run("startup")
    assert done.status == 1
    assert done.said.startswith("cannot start the iSCSI supervisor: it exited at once;")
    assert "cannot connect to the daemon at" in done.said


def test_shutdown_leaves_nothing(iscsi: Iscsi) -> None:
    iscsi.start()
    assert iscsi.run("shutdown") == Ended(0, "")
    assert (iscsi.keeper, iscsi.tgtd) == (0, 0)


def test_startup_ends_the_processes_of_an_earlier_daemon(iscsi: Iscsi) -> None:
    iscsi.start()
    keeper, tgtd = iscsi.keeper, iscsi.tgtd
    os.kill(keeper, signal.SIGSTOP)
    iscsi.start()
    assert iscsi.keeper not in (0, keeper)
    assert not _runs(tgtd)


# -- disks --------------------------------------------------------------------------------------------------


def test_a_locked_disk_is_waited_for_and_the_node_stays_healthy(iscsi: Iscsi) -> None:
    with _held(iscsi.disk):
        assert iscsi.run("startup") == Ended(0, "")
        wait_until("it waits", lambda: iscsi.phase() == "waiting")
        said = f"'{ADDRESS}' waits for '{iscsi.disk}': another process still has it locked\n"
        assert iscsi.run("monitor") == Ended(0, said)
        assert iscsi.stand.calls("tgtd") == [], "no tgtd runs before the lock is there"
        # The address is released during the wait, which ends the wait.
        assert iscsi.run("releaseip", "lo", ADDRESS, "8") == Ended(0, "")
        assert iscsi.phase() == "idle"
        assert iscsi.run("takeip", "lo", ADDRESS, "8") == Ended(0, "")
        wait_until("it waits again", lambda: iscsi.phase() == "waiting")
    wait_until("it serves", lambda: iscsi.phase() == "serving")


def test_a_missing_disk_is_reported(iscsi: Iscsi) -> None:
    iscsi.start()
    iscsi.disk.unlink()
    done = iscsi.run("monitor")
    assert done.status == 0, "no other node is better"
    assert f"a LUN is left out: cannot reach the LUN '{iscsi.disk}': there is no such file" in done.said
    iscsi.disk = iscsi.disk.parent / "gone" / "disk"
    iscsi.declare()
    done = iscsi.run("ipreallocated")
    assert done.status == 0, "no takeover run fails for it"
    assert f"cannot reach the iSCSI directory '{iscsi.disk.parent}'" in done.said
    assert "a LUN is left out: cannot reach the iSCSI directory" in iscsi.run("monitor").said


def test_a_replaced_disk_is_reported(iscsi: Iscsi) -> None:
    iscsi.start()
    other = iscsi.disk.with_name("other")
    other.write_bytes(bytes(4096))
    events._check_lock(ADDRESS, str(iscsi.disk), iscsi.tgtd)
    other.rename(iscsi.disk)
    said = rf"\(process {iscsi.tgtd}\) has lost the lock on '{iscsi.disk}'; the file was replaced"
    with pytest.raises(ServiceError, match=said):
        events._check_lock(ADDRESS, str(iscsi.disk), iscsi.tgtd)


@pytest.mark.parametrize(
    ("size", "said"), [(0, "0 bytes are not whole blocks"), (700, "700 bytes are not whole")]
)
def test_a_disk_with_an_incomplete_block_is_refused(iscsi: Iscsi, size: int, said: str) -> None:
    os.truncate(iscsi.disk, size)
    assert iscsi.run("startup").status == 0
    wait_until("it fails", iscsi.fails_again)
    done = iscsi.run("monitor")
    assert done.status == 1
    assert said in done.said


def test_a_disk_must_be_a_plain_file(iscsi: Iscsi) -> None:
    with pytest.raises(launch.LaunchError, match="it is not a plain file"):
        launch.check_backing_file("/dev/null", os.stat("/dev/null"))


def test_holes_are_reported_unless_they_are_declared(iscsi: Iscsi) -> None:
    with iscsi.disk.open("wb") as disk:
        disk.truncate(1 << 20)
    done = iscsi.run("startup")
    assert done.status == 0
    assert f"LUN '{iscsi.disk}' has holes" in done.said
    iscsi.declare(TARGETS + "    sparse: yes\n")
    assert iscsi.run("ipreallocated") == Ended(0, "")


def test_two_names_of_one_disk_are_recognised(iscsi: Iscsi) -> None:
    second = iscsi.disk.with_name("second")
    second.hardlink_to(iscsi.disk)
    iscsi.declare(TARGETS + f"  - number: 2\n    file: {second}\n")
    assert iscsi.run("startup").status == 0
    wait_until("it fails", iscsi.fails_again)
    said = f"cannot serve '{second}': it is the same file as '{iscsi.disk}'; a file is one LUN\n"
    assert iscsi.run("monitor") == Ended(1, said)


def test_an_address_that_was_released_meanwhile_is_not_served(tmp_path: Path) -> None:
    said: list[str] = []

    async def want_for_no_time() -> None:
        post = Portal(tmp_path, ADDRESS, (), Children(), lambda: said.append(post.phase))
        run = asyncio.create_task(post.run())
        await asyncio.sleep(0)
        post.set_enabled(True)
        post.set_enabled(False)
        for _ in range(5):
            await asyncio.sleep(0)
        assert (post.pid, post.phase) == (0, "idle")
        run.cancel()

    asyncio.run(want_for_no_time())
    assert said == []


# -- mistakes -----------------------------------------------------------------------------------------------


def test_a_mistake_in_the_file_prevents_a_start_and_ends_no_running_tgtd(iscsi: Iscsi) -> None:
    iscsi.start()
    tgtd = iscsi.tgtd
    iscsi.declare(TARGETS.replace("address:", "adress:"))
    done = iscsi.run("ipreallocated")
    assert done.status == 0
    assert f"{iscsi.file}:3: a target: 'adress' is not known" in done.said
    assert "until this is corrected, the earlier targets are served" in iscsi.run("monitor").said
    assert iscsi.tgtd == tgtd
    done = iscsi.run("startup")
    assert done.status == 1
    assert done.said.startswith("cannot load the iSCSI targets: ")


def test_only_changed_targets_are_restarted(iscsi: Iscsi) -> None:
    iscsi.start()
    first = iscsi.tgtd
    assert iscsi.run("ipreallocated") == Ended(0, "")
    assert iscsi.tgtd == first
    iscsi.declare(TARGETS.replace("number: 1", "number: 2"))
    assert "run 'ctdb ipreallocate' to apply that" in iscsi.run("monitor").said
    assert iscsi.tgtd == first
    assert iscsi.run("ipreallocated") == Ended(0, "")
    wait_until("there is another", lambda: iscsi.tgtd not in (0, first) and iscsi.phase() == "serving")
    iscsi.file.unlink()
    assert iscsi.run("ipreallocated") == Ended(0, "")
    assert (iscsi.keeper, iscsi.tgtd) == (0, 0)


def add_a_disk(iscsi: Iscsi, size: int = 4096) -> Path:
    """Declare a second LUN. The next `ipreallocated` applies that."""
    second = iscsi.disk.with_name("second")
    second.write_bytes(bytes(size))
    iscsi.declare(TARGETS + f"  - number: 2\n    file: {second}\n")
    return second


def wait_added(iscsi: Iscsi) -> None:
    wait_until("tgtd has the LUN", lambda: any("--lun 2 --params" in each for each in iscsi.stand.calls()))


def test_an_added_disk_is_locked_for_as_long_as_the_running_tgtd_lives(iscsi: Iscsi) -> None:
    iscsi.start()
    tgtd, second = iscsi.tgtd, add_a_disk(iscsi)
    assert iscsi.run("ipreallocated") == Ended(0, "")
    wait_added(iscsi)
    assert iscsi.tgtd == tgtd
    locker = supervisor_client.lock_holder(second)
    assert locker not in (0, tgtd, iscsi.keeper)
    os.kill(locker, signal.SIGKILL)
    wait_until(
        "a new tgtd has both disks",
        lambda: supervisor_client.lock_holder(second) == iscsi.tgtd not in (0, tgtd),
    )


def test_a_locker_outlives_the_keeper_and_ends_with_its_tgtd(iscsi: Iscsi) -> None:
    """This tgtd survives the keeper, like one that hangs in a write."""
    iscsi.stand.program("tgtd", "exec setpriv --pdeathsig clear sleep 600")
    iscsi.start()
    second = add_a_disk(iscsi)
    iscsi.run("ipreallocated")
    wait_added(iscsi)
    locker = supervisor_client.lock_holder(second)
    supervisor_client.kill(iscsi.state / "keeper", "the keeper")
    # The kernel has sent the signal by now, so a locker that it ended could not be stopped any more.
    os.kill(locker, signal.SIGSTOP)
    wait_until("the locker is stopped", lambda: ") T " in Path(f"/proc/{locker}/stat").read_text())
    os.kill(locker, signal.SIGCONT)
    assert supervisor_client.lock_holder(second) == locker != 0
    events._kill_all(iscsi.state)
    wait_until("the disk is free", lambda: supervisor_client.lock_holder(second) == 0)


def test_a_disk_that_cannot_be_added_yet_does_not_disturb_the_others(iscsi: Iscsi) -> None:
    def is_reported(text: str) -> bool:
        return text in supervisor_client.send_request(iscsi.state, "status")[ADDRESS]["reason"]

    iscsi.start()
    tgtd, second = iscsi.tgtd, add_a_disk(iscsi, size=100)
    iscsi.run("ipreallocated")
    wait_until("it is refused", lambda: is_reported("are not whole blocks"))
    second.write_bytes(bytes(4096))
    with _held(second):
        iscsi.run("ipreallocated")
        wait_until("it waits", lambda: is_reported(f"waits for '{second}'"))
        assert not [each for each in iscsi.stand.calls() if "--lun 2" in each]
    wait_added(iscsi)
    wait_until("nothing is reported", lambda: not is_reported("'"))
    assert iscsi.tgtd == tgtd


@pytest.mark.parametrize(
    ("change", "is_addition"),
    [
        ({}, True),
        ({"initiators": ("iqn.2026-11.com.example:host", "192.0.2.7")}, True),
        ({"initiators": ("192.0.2.7",)}, False),
        ({"user": "anna", "password": "twelve-signs"}, False),
        ({"luns": ()}, False),
    ],
)
def test_a_change_that_takes_access_away_needs_a_restart(
    change: dict[str, object], is_addition: bool
) -> None:
    (served,) = parse(TARGETS.format(disk="/disk"), "here").targets
    assert (stgt.additions(ADDRESS, [served], [replace(served, **change)]) is not None) == is_addition


def test_a_failed_setup_of_a_tgtd_is_reported(iscsi: Iscsi) -> None:
    iscsi.stand.program("tgtadm", 'case "$*" in *portal*) echo "tgtadm: no such address"; exit 22;; esac')
    assert iscsi.run("startup").status == 0
    wait_until("it fails", iscsi.fails_again)
    done = iscsi.run("monitor")
    assert done.status == 1
    assert (
        "cannot set up the tgtd of '127.0.0.1': 'tgtadm --op new --mode portal' failed: tgtadm: no such"
        in done.said
    )
    wait_until("nothing of it is left", lambda: iscsi.tgtd == 0)


def test_a_tgtd_that_ends_at_once_is_reported(iscsi: Iscsi) -> None:
    iscsi.stand.program("tgtadm", "exit 107")
    iscsi.stand.program("tgtd", "echo 'no memory'; exit 1")
    assert iscsi.run("startup").status == 0
    wait_until("it fails", iscsi.fails_again)
    assert "it exited at once; it said 'no memory'" in iscsi.run("monitor").said


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"CTDB_ISCSI_TARGETS": "/nowhere/iscsi.yaml"}, "cannot reach the iSCSI directory '/nowhere'"),
        ({"CTDB_ISCSI_TARGETS": "/etc/nothing.yaml"}, "cannot use CTDB_ISCSI_TARGETS='/etc/nothing.yaml'"),
        ({"CTDB_ISCSI_TIMEOUT": "soon"}, "cannot use CTDB_ISCSI_TIMEOUT='soon'"),
        ({"CTDB_START_ISCSI_SCRIPTS": "/cluster/scripts"}, "it is not supported; declare the targets in"),
    ],
)
def test_a_wrong_option_causes_one_clear_line(iscsi: Iscsi, options: dict[str, str], said: str) -> None:
    iscsi.file.unlink()
    for event in ("startup", "monitor"):
        if "TIMEOUT" in str(options) and event == "startup":
            continue  # Startup does not use this option.
        done = iscsi.run(event, **options)
        assert done.status == 1
        assert said in done.said
        assert done.said.count("\n") == 1


def test_targets_are_served_only_at_public_addresses(iscsi: Iscsi) -> None:
    (iscsi.stand.base / "public_addresses").write_text("192.0.2.1/24 lo\n")
    done = iscsi.run("startup")
    assert done.status == 1
    assert "none of its addresses is in" in done.said


def test_missing_programs_cause_one_clear_line(iscsi: Iscsi, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "/nowhere")
    with pytest.raises(ServiceError, match="there is no program 'tgtd'; install the package tgt"):
        events._check_programs()


def test_an_event_about_an_address_needs_one(iscsi: Iscsi) -> None:
    iscsi.start()
    for event in ("takeip", "releaseip"):
        done = iscsi.run(event, "lo")
        assert done == Ended(1, f"cannot do '{event}': it needs an interface, an address and its mask bits\n")


# -- the health check of a tgtd -----------------------------------------------------------------------------


def _answer(opcode: int, status: int = 0) -> bytes:
    return bytes((opcode, 0x80)).ljust(36, b"\0") + bytes((status, 0)).ljust(12, b"\0")


@pytest.mark.parametrize(
    ("answers", "said"),
    [
        ([_answer(0x23), _answer(0x24)], ""),
        ([_answer(0x23, 2)], r"cannot log in to '127\.0\.0\.1:\d+': status 2\.0"),
        ([_answer(0x3F)], "cannot read a tgtd's answer: kind 0x3f"),
        ([_answer(0x23)[:20]], "it closed the connection"),
        ([], "no answer within 0.3 s"),
    ],
)
def test_a_tgtd_is_checked_with_an_initiators_commands(answers: list[bytes], said: str) -> None:
    with socket.create_server((ADDRESS, 0)) as listener:

        def serve() -> None:
            connection, _ = listener.accept()
            with connection:
                for answer in answers:
                    head = _read(connection, 48)
                    _read(connection, (struct.unpack("!I", head[4:8])[0] + 3) & ~3)
                    connection.sendall(answer)
                if not answers:
                    connection.recv(4096)
                    connection.recv(4096)

        thread = threading.Thread(target=serve)
        thread.start()
        port = listener.getsockname()[1]
        limit_s = LIMIT_S if answers else 0.3
        if said:
            with pytest.raises(ServiceError, match=said):
                health.discover(ADDRESS, port, timeout_s=limit_s)
        else:
            health.discover(ADDRESS, port, timeout_s=limit_s)
        thread.join(LIMIT_S)


def _read(connection: socket.socket, count: int) -> bytes:
    found = b""
    while len(found) < count and (part := connection.recv(count - len(found))):
        found += part
    return found


# -- helpers ------------------------------------------------------------------------------------------------


def _runs(pid: int) -> bool:
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except FileNotFoundError:
        return False
    return stat.rpartition(")")[2].split()[0] not in "ZX"


@contextlib.contextmanager
def _held(path: Path) -> Iterator[None]:
    """While this runs, another process has a file locked."""
    code = f"import fcntl, sys; f = open({str(path)!r}, 'r+'); fcntl.lockf(f, fcntl.LOCK_EX); "
    code += "print(flush=True); sys.stdin.read()"
    with subprocess.Popen(
        [sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        process.stdout.readline()
        yield
