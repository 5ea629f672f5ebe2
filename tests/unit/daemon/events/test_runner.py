# SPDX-License-Identifier: GPL-3.0-or-later
"""The event runner with real scripts, and the socket through which tools use it."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
import struct
import sys
from collections.abc import Awaitable, Callable, Coroutine
from pathlib import Path
from typing import Any, TypeVar

import pytest

from ctdbpy.daemon.events.event_socket import REQUEST_BYTES_MAX, EventSocket
from ctdbpy.daemon.events.runner import (
    EventOutcome,
    EventRequest,
    EventRun,
    EventRunner,
    LastEventRun,
    script_environment,
)
from ctdbpy.daemon.loop.tasks import Tasks
from ctdbpy.host.process.children import Children
from ctdbpy.host.process.descriptions import is_running
from ctdbpy.policy.comparison import Faults
from ctdbpy.wire import events as wire
from ctdbpy.wire.constants import RunState
from ctdbpy.wire.controls import Control
from tests.unit.daemon.conftest import Cluster, wait_until

T = TypeVar("T")
LIMIT_S = 30.0


class Place:
    """A directory of scripts and its runner.

    `said` is the scripts' output, `trouble` the reported problems.
    """

    def __init__(self, base: Path) -> None:
        self.base = base
        self.scripts = base / "events" / "legacy"
        self.scripts.mkdir(parents=True, exist_ok=True)
        self.children = Children()
        self.crashes: list[BaseException] = []
        self.tasks = Tasks(lambda _name, error: self.crashes.append(error))
        self.said: list[str] = []
        self.trouble: list[str] = []
        self.changed = asyncio.Event()
        self.runner = EventRunner(
            base / "events",
            self.children,
            environ=dict(os.environ),
            debug_script=base / "debug.sh" if (base / "debug.sh").exists() else None,
            notify_script=base / "notify.sh",
            log_script=lambda _level, line: self.said.append(line),
            log_error=self._report,
            spawn=self._spawn,
        )

    def order(self, event: str, *args: str, timeout_s: float = LIMIT_S, **more: Any) -> EventRequest:
        return EventRequest(event, args, timeout_s, **more)

    def begin(self, order: EventRequest) -> tuple[EventRun, asyncio.Future[EventOutcome]]:
        ended: asyncio.Future[EventOutcome] = asyncio.get_running_loop().create_future()
        return self.runner.run(order, ended.set_result), ended

    async def run(self, event: str, *args: str, **more: Any) -> EventOutcome:
        return await self.begin(self.order(event, *args, **more))[1]

    async def until(self, claim: Callable[[], bool]) -> None:
        """Wait until a report, or the end of a task, makes this true."""
        while not claim():
            self.changed.clear()
            await self.changed.wait()

    def _report(self, line: str) -> None:
        self.trouble.append(line)
        self.changed.set()

    def _spawn(self, name: str, coro: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = self.tasks.spawn(name, coro)
        task.add_done_callback(lambda _task: self.changed.set())
        return task


def at(base: Path, body: Callable[[Place], Awaitable[T]]) -> T:
    """Run `body` with a runner and a time limit. Checks that no task crashes and no script is left."""

    async def bounded() -> T:
        place = Place(base)
        try:
            async with asyncio.timeout(LIMIT_S):
                return await body(place)
        finally:
            place.tasks.cancel_all()
            assert await place.children.terminate_all(grace_s=0) == ()
            assert place.crashes == []

    return asyncio.run(bounded())


def script(base: Path, name: str, body: str, *, directory: str = "events/legacy") -> Path:
    path = base / directory / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{body}\n")
    path.chmod(0o755)
    return path


def fifo(path: Path) -> Path:
    os.mkfifo(path)
    return path


def test_an_event_without_scripts_succeeds(tmp_path: Path) -> None:
    async def body(place: Place) -> None:
        assert await place.run("monitor") == EventOutcome(0, is_empty=True)
        assert place.runner.last_run("legacy", "monitor") == LastEventRun(0, ())

    at(tmp_path, body)


@pytest.mark.parametrize("needed", ["ipreallocated", "monitor"])
def test_catchup_can_wait_for_another_event(tmp_path, needed):
    gate = fifo(tmp_path / "gate")
    script(tmp_path, "10.both.script", f"case $1 in catchup) read line <{gate} ;; *) echo >{gate} ;; esac")

    async def body(place):
        _run, caught_up = place.begin(place.order("catchup"))
        assert (await place.run(needed)).status == 0
        assert (await caught_up).status == 0

    at(tmp_path, body)


def test_a_check_goes_on_beyond_a_known_failure_and_ends_at_a_new_one(tmp_path):
    for name, text in (("10.known", "false"), ("20.good", ""), ("30.new", "false"), ("40.last", "")):
        script(tmp_path, f"{name}.script", text)

    async def body(place):
        plain = await place.run("monitor")
        assert (plain.verdicts.failed, len(plain.verdicts.pending)) == ({"10.known"}, 3)
        outcome = await place.run("monitor", known=Faults(failed=plain.verdicts.failed))
        assert (outcome.verdicts.failed, outcome.verdicts.pending) == ({"10.known", "30.new"}, {"40.last"})
        assert outcome.conditions[0].fact("script") == "30.new"

    at(tmp_path, body)


@pytest.mark.ci
@pytest.mark.parametrize("later", ["true", "false"])
def test_later_scripts_run_beside_one_that_is_known_to_hang(tmp_path, later):
    gate = fifo(tmp_path / "gate")
    script(tmp_path, "10.hangs.script", f"read line <{gate}")
    script(tmp_path, "20.later.script", later)

    async def body(place):
        waited_for = []

        def end_hang(verdicts):
            waited_for.extend(verdicts.pending)
            gate.write_text("\n")

        outcome = await place.run("monitor", known=Faults(hung=frozenset({"10.hangs"})), on_waiting=end_hang)
        if later == "true":
            assert (outcome.status, waited_for, outcome.verdicts.pending) == (0, ["10.hangs"], set())
        else:
            assert (outcome.verdicts.failed, outcome.verdicts.pending) == ({"20.later"}, {"10.hangs"})

    at(tmp_path, body)


@pytest.mark.parametrize(
    ("samba", "error"),
    [("true # storagelost", ""), ("false # storagelost", "50.samba"), ("true", "does not handle")],
)
def test_only_scripts_that_know_storagelost_can_pass_or_fail_it(tmp_path, samba, error):
    script(tmp_path, "20.site.script", "false")
    script(tmp_path, "50.samba.script", samba)
    script(tmp_path, "90.last.script", f"touch {tmp_path}/ran")

    async def body(place):
        return await place.run("storagelost")

    outcome = at(tmp_path, body)
    assert (bool(outcome.status), error in outcome.text) == (bool(error), True)
    assert "20.site" not in outcome.text
    assert (tmp_path / "ran").exists()


def test_an_event_tells_that_a_script_for_nfs_has_run(tmp_path):
    script(tmp_path, "60.nfs.script", "true")

    async def body(place):
        assert await place.run("init") == EventOutcome(0, has_nfs=True)

    at(tmp_path, body)


def test_troubles_of_scripts_are_the_conditions_of_a_successful_monitor_event(tmp_path: Path) -> None:
    script(tmp_path, "10.a.script", "echo TROUBLE: one; echo only for the log")
    script(tmp_path, "20.b.script", "echo TROUBLE: two")

    async def body(place: Place) -> None:
        outcome = await place.run("monitor")
        assert (outcome.status, [each.text for each in outcome.conditions]) == (0, ["10.a: one", "20.b: two"])

    at(tmp_path, body)


def test_output_of_scripts_is_logged_and_kept(tmp_path: Path) -> None:
    script(tmp_path, "10.a.script", "echo one; echo two $2")
    script(tmp_path, "20.b.script", "echo gone >&2; exit 1")

    async def body(place: Place) -> None:
        outcome = await place.run("releaseip", "eth0")
        assert outcome.status == errno.ENOEXEC
        assert outcome.text == "event 'releaseip': 20.b failed with status 1: 'gone'"
        assert place.said == ["10.a: one", "10.a: two eth0", "20.b: gone"]
        last = place.runner.last_run("legacy", "releaseip")
        assert isinstance(last, LastEventRun)
        assert last.summary == 1
        assert [(end.name, end.result, end.output) for end in last.scripts] == [
            ("10.a", 0, b"one\ntwo eth0\n"),
            ("20.b", 1, b"gone\n"),
        ]

    at(tmp_path, body)


def test_events_run_one_at_a_time_in_the_requested_order(tmp_path: Path) -> None:
    script(tmp_path, "10.a.script", f"echo begin $1 >>{tmp_path}/order; echo end $1 >>{tmp_path}/order")

    async def body(place: Place) -> None:
        names = [f"event{number}" for number in range(8)]
        outcomes = await asyncio.gather(*(place.run(name) for name in names))
        assert outcomes == [EventOutcome(0)] * 8
        order = (tmp_path / "order").read_text().splitlines()
        assert order == [f"{what} {name}" for name in names for what in ("begin", "end")]

    at(tmp_path, body)


@pytest.mark.parametrize("event", ["takeip", "releaseip", "updateip", "monitor", "shutdown"])
def test_the_script_that_would_move_addresses_a_second_time_is_left_out(tmp_path: Path, event: str) -> None:
    script(tmp_path, "10.interface.script", 'echo "interface $*"')
    script(tmp_path, "11.routing.script", 'echo "routing $*"')

    async def body(place: Place) -> list[str]:
        assert (await place.run(event, "eth0")).status == 0
        return place.said

    said = at(tmp_path, body)
    mine = [f"11.routing: routing {event} eth0"]
    assert said == (mine if event.endswith("ip") else [f"10.interface: interface {event} eth0", *mine])


def test_any_other_event_interrupts_a_monitor_event(tmp_path: Path) -> None:
    begun = fifo(tmp_path / "begun")
    script(tmp_path, "10.a.script", f"[ $1 != monitor ] || {{ echo $$ >{begun}; sleep 1000; }}")

    async def body(place: Place) -> None:
        _run, monitor = place.begin(place.order("monitor"))
        pid = int(await asyncio.to_thread(begun.read_text))
        assert await place.run("takeip") == EventOutcome(0)
        assert (await monitor).status == errno.ECANCELED
        assert "'takeip' is to run" in (await monitor).text
        for child in place.children.running:
            assert (await child.wait()).pid == pid
        assert not is_running(pid)
        assert place.runner.last_run("legacy", "monitor") == errno.EINVAL

    at(tmp_path, body)


def test_a_monitor_event_is_refused_while_another_runs(tmp_path: Path) -> None:
    begun, go_on = fifo(tmp_path / "begun"), fifo(tmp_path / "on")
    script(tmp_path, "10.a.script", f"echo >{begun}; cat {go_on}")

    async def body(place: Place) -> None:
        _run, startup = place.begin(place.order("startup"))
        await asyncio.to_thread(begun.read_text)
        assert (await place.run("monitor")).status == errno.ECANCELED
        assert not startup.done()
        await asyncio.to_thread(go_on.write_text, "")
        assert await startup == EventOutcome(0)

    at(tmp_path, body)


def test_an_event_can_be_stopped_while_it_runs_or_waits(tmp_path: Path) -> None:
    begun = fifo(tmp_path / "begun")
    script(tmp_path, "10.a.script", f"[ $1 = shutdown ] || {{ echo >{begun}; sleep 1000; }}")

    async def body(place: Place) -> None:
        first, startup = place.begin(place.order("startup"))
        second, recovered = place.begin(place.order("recovered"))
        _third, shutdown = place.begin(place.order("shutdown"))
        await asyncio.to_thread(begun.read_text)
        place.runner.stop(second)
        place.runner.stop(first)
        assert (await startup).status == (await recovered).status == errno.ECANCELED
        assert await shutdown == EventOutcome(0)
        place.runner.stop(first)

    at(tmp_path, body)


def test_a_script_that_is_enabled_later_gets_startup_before_monitor(tmp_path: Path) -> None:
    script(tmp_path, "10.a.script", "")

    async def body(place: Place) -> None:
        assert (await place.run("startup")).status == 0
        started = tmp_path / "started"
        path = script(
            tmp_path,
            "50.b.script",
            f"case $1 in startup) echo >>{started} ;; takeip) exit 1 ;; monitor) [ -e {started} ] ;; esac",
        )
        # Until the script has started, events run without it.
        assert await place.run("takeip") == EventOutcome(0)
        assert not started.exists()
        assert await place.run("monitor") == EventOutcome(0)
        assert place.said == []
        last = place.runner.last_run("legacy", "startup")
        assert isinstance(last, LastEventRun)
        assert [end.name for end in last.scripts] == ["10.a", "50.b"]
        # The script was disabled for a while. Its service still runs, and is not started again.
        path.chmod(0o644)
        assert await place.run("monitor") == EventOutcome(0)
        path.chmod(0o755)
        assert await place.run("monitor") == EventOutcome(0)
        assert started.read_text() == "\n"
        assert (await place.run("takeip")).status == errno.ENOEXEC

    at(tmp_path, body)


def test_a_script_is_left_out_if_its_later_start_fails(tmp_path: Path) -> None:
    async def body(place: Place) -> None:
        assert (await place.run("startup")).status == 0
        script(tmp_path, "50.b.script", f"[ -e {tmp_path}/licence ] || {{ echo no licence; exit 1; }}")
        outcome = await place.run("monitor")
        assert outcome.status == 0
        assert "50.b failed with status 1: 'no licence'" in outcome.conditions[0].text
        (tmp_path / "licence").touch()
        assert await place.run("monitor") == EventOutcome(0)
        (tmp_path / "licence").unlink()
        assert (await place.run("monitor")).status == errno.ENOEXEC

    at(tmp_path, body)


def test_the_next_event_does_not_interrupt_the_start_of_a_service(tmp_path: Path) -> None:
    begun, go_on = fifo(tmp_path / "begun"), fifo(tmp_path / "on")

    async def body(place: Place) -> None:
        assert (await place.run("startup")).status == 0
        script(tmp_path, "50.b.script", f"[ $1 != startup ] || {{ echo >{begun}; cat {go_on}; }}")
        run, monitor = place.begin(place.order("monitor"))
        await asyncio.to_thread(begun.read_text)
        _run, takeip = place.begin(place.order("takeip"))
        place.runner.stop(run)
        assert (await monitor).status == errno.ECANCELED
        assert not takeip.done()
        await asyncio.to_thread(go_on.write_text, "")
        assert await takeip == EventOutcome(0)
        assert place.runner.last_run("legacy", "monitor") == errno.EINVAL

    at(tmp_path, body)


def test_a_requested_monitor_event_starts_new_scripts_although_another_event_follows(tmp_path: Path) -> None:
    """`script enable` takes the end of its event to mean that the service has started."""

    async def body(place: Place) -> None:
        await place.run("startup")
        script(tmp_path, "10.new.script", f"echo $1 >>{tmp_path}/seen")
        _, requested = place.begin(place.order("monitor", queue_if_busy=True))
        _, following = place.begin(place.order("recovered"))
        await requested
        assert [each.name for each in place.runner.last_run("legacy", "startup").scripts] == ["10.new"]
        await following
        assert (tmp_path / "seen").read_text().split() == ["startup", "recovered"]

    at(tmp_path, body)


def test_a_broken_link_is_logged_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def body(place: Place) -> None:
        (place.scripts / "06.nfs.script").symlink_to("/nowhere/06.nfs.script")
        for event in ("init", "setup", "startup"):
            assert (await place.run(event)).status == 0

    at(tmp_path, body)
    assert [record.levelname for record in caplog.records] == ["WARNING"]
    assert "06.nfs.script' counts as disabled: it is a link to '/nowhere/06.nfs.script'" in caplog.text


@pytest.mark.release
def test_a_hung_script_is_reported_with_its_stack_and_ended_with_its_group(tmp_path: Path) -> None:
    pids = tmp_path / "pids"
    script(tmp_path, "10.a.script", f"echo waiting; sleep 1000 & echo $$ $! >{pids}; wait")
    script(tmp_path, "debug.sh", 'echo "looked at $1 in $2"', directory=".")

    async def body(place: Place) -> None:
        outcome = await place.run("monitor", timeout_s=3)
        assert outcome.status == errno.ETIMEDOUT
        assert "10.a hung" in outcome.text
        first, second = pids.read_text().split()
        # The event's result does not wait for the stack, and later events do not either.
        assert place.trouble == []
        await place.until(lambda: place.children.running == ())
        trouble = "\n".join(place.trouble)
        assert f"stack of 10.a.script: process {first} (10.a.script)" in trouble
        assert f"process {second} (sleep)" in trouble
        assert f"event_debug: looked at {first} in monitor" in trouble
        assert not is_running(int(first))
        last = place.runner.last_run("legacy", "monitor")
        assert isinstance(last, LastEventRun)
        assert (last.summary, last.scripts[0].output) == (-errno.ETIMEDOUT, b"waiting\n")

    at(tmp_path, body)


@pytest.mark.parametrize("component", ["none", "", "..", "../events/legacy", "legacy/"])
def test_only_directories_of_scripts_can_be_used(tmp_path: Path, component: str) -> None:
    script(tmp_path, "10.a.script", "")

    async def body(place: Place) -> None:
        assert place.runner.last_run(component, "monitor") == errno.ENOENT
        assert place.runner.enable(component, "10.a", is_enabled=False) == errno.ENOENT

    at(tmp_path, body)


def test_the_notify_script_is_called_with_one_word(tmp_path: Path) -> None:
    heard = fifo(tmp_path / "heard")
    script(tmp_path, "notify.sh", f'[ "$1" != unhealthy ] && echo "$*" >{heard}', directory=".")

    async def body(place: Place) -> None:
        place.runner.notify("healthy")
        assert await asyncio.to_thread(heard.read_text) == "healthy\n"
        place.runner.notify("unhealthy")
        await place.until(lambda: place.trouble != [])
        assert "'notify.sh'" in place.trouble[0]
        assert "for notification 'unhealthy'" in place.trouble[0]

    at(tmp_path, body)


def test_scripts_get_upstreams_variables() -> None:
    environ = script_environment(
        {"PATH": "/bin"}, base=Path("/etc/ctdb"), log_location="syslog", log_level=4, is_interactive=True
    )
    assert environ == {
        "PATH": "/bin",
        "CTDB_BASE": "/etc/ctdb",
        "CTDB_LOGGING": "syslog",
        "CTDB_DEBUGLEVEL": "NOTICE",
        "CTDBPY_PYTHON": sys.executable,
        "CTDB_INTERACTIVE": "true",
    }
    assert script_environment(
        {"CTDB_BASE": "/tmp/x"}, base=Path("/etc/ctdb"), log_location="", log_level=0, is_interactive=False
    ) == {
        "CTDB_BASE": "/tmp/x",
        "CTDB_LOGGING": "",
        "CTDB_DEBUGLEVEL": "ERROR",
        "CTDBPY_PYTHON": sys.executable,
    }


class Asker:
    """A client of the event socket."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    async def ask(self, request: wire.Request, reqid: int = 7) -> wire.Reply:
        self.writer.write(wire.encode_request(reqid, request))
        head = await self.reader.readexactly(4)
        length = wire.peek_length(head)
        assert length is not None
        answered, reply = wire.decode_reply(head + await self.reader.readexactly(length - 4))
        assert answered == reqid
        return reply


def asked(base: Path, body: Callable[[Place, Asker], Awaitable[None]]) -> None:
    """Run `body` with a client of a runner's socket. `trouble` also has the socket's log lines."""

    async def served(place: Place) -> None:
        listener = socket.socket(socket.AF_UNIX)
        listener.bind(str(base / "socket"))
        listener.listen()
        served = EventSocket(listener, place.runner, place.trouble.append)
        await served.start()
        reader, writer = await asyncio.open_unix_connection(str(base / "socket"))
        try:
            await body(place, Asker(reader, writer))
            served.stop()
            assert await reader.read() == b""
        finally:
            served.stop()
            writer.close()

    at(base, served)


def test_the_socket_runs_events_and_reports_their_results(tmp_path: Path) -> None:
    script(tmp_path, "10.a.script", 'echo -n "$*"; [ $1 != bad ]')

    async def body(place: Place, asker: Asker) -> None:
        status = wire.StatusRequest("legacy", "fine")
        assert await asker.ask(status) == wire.Reply(wire.Command.STATUS, errno.EINVAL)
        run = wire.RunRequest("legacy", "fine", " a   b ", 30)
        assert await asker.ask(run) == wire.Reply(wire.Command.RUN, 0)
        reply = await asker.ask(status)
        assert reply.status is not None
        (told,) = reply.status.scripts
        assert (told.name, told.result, told.output) == ("10.a", 0, "fine a b")
        assert (await asker.ask(wire.RunRequest("legacy", "bad", None, 30))).result == errno.ENOEXEC
        assert (await asker.ask(wire.RunRequest("none", "bad", None, 30))).result == errno.ENOENT
        assert (await asker.ask(wire.StatusRequest("none", "bad"))).result == errno.ENOENT
        off = wire.ScriptRequest("legacy", "10.a", wire.ScriptAction.DISABLE)
        assert (await asker.ask(off)).result == 0
        assert (await asker.ask(wire.RunRequest("legacy", "bad", None, 30))).result == 0
        reply = await asker.ask(wire.StatusRequest("legacy", "bad"))
        assert reply.status is not None
        assert reply.status.scripts[0].result == -errno.ENOEXEC

    asked(tmp_path, body)


@pytest.mark.parametrize(
    "packet",
    [
        struct.pack("=IIII", 16, 0, 1, 9),
        struct.pack("=I", 3),
        struct.pack("=I", REQUEST_BYTES_MAX + 1),
        struct.pack("=IIIII", 20, 0, 1, 1, 1000),
    ],
)
def test_a_client_that_sends_an_invalid_packet_loses_its_connection(tmp_path: Path, packet: bytes) -> None:
    async def body(place: Place, asker: Asker) -> None:
        asker.writer.write(packet)
        assert await asker.reader.read() == b""
        assert "closed a connection" in place.trouble[0]

    asked(tmp_path, body)


def test_a_client_that_leaves_before_its_event_ends_harms_nothing(tmp_path: Path) -> None:
    begun, go_on = fifo(tmp_path / "begun"), fifo(tmp_path / "on")
    script(tmp_path, "10.a.script", f"echo >{begun}; cat {go_on}")

    async def body(place: Place, asker: Asker) -> None:
        asker.writer.write(wire.encode_request(1, wire.RunRequest("legacy", "slow", None, 30)))
        await asyncio.to_thread(begun.read_text)
        asker.writer.close()
        await asker.writer.wait_closed()
        await asyncio.to_thread(go_on.write_text, "")
        await place.until(lambda: isinstance(place.runner.last_run("legacy", "slow"), LastEventRun))

    asked(tmp_path, body)


# -- the daemon as a process -----------------------------------------------------------------------------


@pytest.mark.release
def test_the_daemon_runs_scripts_and_calls_the_notify_script(make: Cluster) -> None:
    daemon = make()[0]
    calls = daemon.base / "calls"
    script(daemon.base, "10.a.script", f'echo "$CTDB_BASE $*" >>{calls}')
    script(daemon.base, "notify.sh", f'echo "notify $1" >>{calls}', directory=".")
    daemon.start()
    wait_until(lambda: "notify healthy" in calls.read_text(), "the node is healthy")
    assert daemon.end() == 0
    lines = calls.read_text().splitlines()
    own = [line.removeprefix(f"{daemon.base} ") for line in lines if not line.startswith("notify")]
    assert own[:5] == ["init", "setup", "startrecovery", "recovered", "startup"]
    assert own[-1] == "shutdown"
    assert {line for line in lines if line.startswith("notify")} == {
        "notify init",
        "notify setup",
        "notify startup",
        "notify healthy",
    }


def test_a_daemon_ends_if_its_scripts_refuse_to_start(make: Cluster) -> None:
    daemon = make()[0]
    script(daemon.base, "00.db.script", "echo 'the database is corrupt'; exit 1")
    daemon.spawn()
    assert daemon.wait() == 1
    assert "cannot start: event 'init': 00.db failed with status 1: 'the database is corrupt'" in daemon.log()
    assert not daemon.pidfile.exists()


@pytest.mark.release
def test_other_nodes_wait_for_a_node_with_a_long_init_event(make: Cluster) -> None:
    first, second = make(2)
    go_on = fifo(first.base / "on")
    script(first.base, "10.a.script", f"[ $1 != init ] || cat {go_on}")
    first.spawn()
    wait_until(first.socket.exists, "its socket is there")
    second.start()
    second.wait_log("runstate RUNNING")
    with first.connect() as connection:
        assert connection.ask(Control.GET_RUNSTATE) == RunState.INIT
    go_on.write_text("")
    for daemon in (first, second):
        daemon.wait_log("its link is up")
        daemon.wait_log("runstate RUNNING")
        assert "refused a connection" not in daemon.log()


def test_a_signal_ends_a_daemon_with_a_hanging_init_event(make: Cluster) -> None:
    daemon = make()[0]
    begun = fifo(daemon.base / "begun")
    script(daemon.base, "10.a.script", f"[ $1 != init ] || {{ echo >{begun}; sleep 1000; }}")
    daemon.spawn()
    begun.read_text()
    assert daemon.end() == 0


def test_notices_are_told_one_after_the_other_with_their_facts(tmp_path: Path) -> None:
    heard, gate = tmp_path / "heard", fifo(tmp_path / "gate")
    wait = f'[ "$1" = node-up ] || read line <{gate}'
    script(tmp_path, "notify.sh", f'{wait}; echo "$1 $CTDB_NODE" >>{heard}', directory=".")

    async def body(place: Place) -> None:
        place.runner.notify("node-down", {"CTDB_NODE": "2"})
        place.runner.notify("node-up", {"CTDB_NODE": "1"})
        await asyncio.to_thread(gate.write_text, "go\n")
        await place.until(lambda: heard.exists() and heard.read_text() == "node-down 2\nnode-up 1\n")

    at(tmp_path, body)


@pytest.mark.parametrize("winbind", ["true", "true # outofservice"])
def test_only_scripts_that_name_outofservice_take_part_in_it(tmp_path, winbind):
    script(tmp_path, "20.site.script", "false")
    script(tmp_path, "49.winbind.script", winbind)

    async def body(place):
        return await place.run("outofservice")

    outcome = at(tmp_path, body)
    assert (outcome.status, bool(outcome.conditions)) == (0, "#" in winbind)
