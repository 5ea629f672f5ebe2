# SPDX-License-Identifier: GPL-3.0-or-later
"""The fence command: how it is run, and when it has certainly succeeded."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable
from dataclasses import replace
from itertools import count
from pathlib import Path

import pytest

from ctdbpy.config.schema.fence_devices import FenceDevice, FenceKind, FenceLevels
from ctdbpy.core.effects import CheckFence, Fence
from ctdbpy.core.inputs import DeviceState, FenceChecked, Fenced, Input
from ctdbpy.daemon.fencing.devices import FenceDevices
from ctdbpy.daemon.fencing.fencer import Fencer
from ctdbpy.daemon.fencing.fences import FenceRunner
from ctdbpy.daemon.loop.tasks import Tasks
from ctdbpy.host.process.children import Children
from tests.unit.daemon.conftest import is_alive, wait_until

LIMIT_S = 30.0


def own_command(path: str, timeout_s: float = LIMIT_S, delay_s: int = 0) -> FenceDevice:
    return FenceDevice(FenceKind.COMMAND, path, timeout_s=timeout_s, delay_s=delay_s)  # type: ignore[arg-type]


def fence(
    command: str,
    *,
    timeout_s: float = LIMIT_S,
    may_serve: bool = True,
    clock: Callable[[], float] = lambda: 0.0,
    meanwhile: Callable[[FenceRunner], Awaitable[None]] | None = None,
    levels: FenceLevels = (),
    attempt: int = 0,
) -> Fenced:
    """Have a node fenced, run `meanwhile`, and wait for the result."""

    async def run() -> Input:
        said: asyncio.Queue[Input] = asyncio.Queue()
        crashes: list[BaseException] = []
        children = Children()
        tasks = Tasks(lambda _name, error: crashes.append(error))
        devices = FenceDevices(children, Fencer(children, realtime=False), None, tasks.spawn)
        fences = FenceRunner(
            devices,
            said.put_nowait,
            tasks.spawn,
            may_serve=lambda: may_serve,
            clock=clock,
        )
        fences.set_levels({2: levels or ((own_command(command, timeout_s),),)})
        fences.fence(Fence(2, "10.0.0.3", attempt))
        async with asyncio.timeout(LIMIT_S):
            if meanwhile is not None:
                await meanwhile(fences)
            heard = await said.get()
        # Too late, and without effect.
        fences.stop(2)
        assert not crashes
        assert not children.running
        return heard

    heard = asyncio.run(run())
    assert isinstance(heard, Fenced)
    assert heard.pnn == 2
    return heard


@pytest.fixture
def script(tmp_path: Path) -> Path:
    """A fence command that records its arguments, and then runs the file `deed` beside it."""
    path = tmp_path / "fence"
    path.write_text(f'#!/bin/sh\necho "$@" > {tmp_path}/said\n. {tmp_path}/deed\n')
    path.chmod(0o755)
    return path


def test_the_command_gets_the_node_to_switch_off(script: Path) -> None:
    (script.parent / "deed").write_text("exit 0\n")
    assert fence(f"{script} --plug  'a;b'").error == ""
    assert (script.parent / "said").read_text() == "--plug 'a;b' off 2 10.0.0.3\n"


def test_any_status_other_than_0_is_a_failure(script: Path) -> None:
    (script.parent / "deed").write_text("echo working; echo the strip is dark >&2; exit 3\n")
    error = fence(str(script)).error
    assert "'fence' (process " in error
    assert error.endswith("ended with status 3: the strip is dark")


@pytest.mark.parametrize(("said", "end"), [("", "status 1"), ("no route", "status 1: no route")])
def test_a_python_warning_is_not_the_reason_of_a_failure(tmp_path: Path, said: str, end: str) -> None:
    program = tmp_path / "fence.py"
    program.write_text(f"import warnings\nprint({said!r}, flush=True)\nwarnings.warn('old')\nexit(1)\n")
    assert fence(f"{sys.executable} {program}").error.endswith(end)


@pytest.mark.release
def test_a_hanging_command_is_ended_with_all_its_children(script: Path) -> None:
    (script.parent / "deed").write_text("sleep 1000 &\necho $! > $0.child\nwait\n")
    error = fence(str(script), timeout_s=3).error
    assert "SIGTERM after its time was up" in error
    child = int((script.parent / "fence.child").read_text())
    wait_until(lambda: not is_alive(child), "the end of what it started")


def test_an_agent_that_quotes_its_password_does_not_get_it_into_the_log(script: Path) -> None:
    (script.parent / "deed").write_text("echo cannot log in with $(cat); exit 1\n")
    secret = script.parent / "secret"
    secret.touch(0o600)
    secret.write_text("hunter2\n")
    agent = FenceDevice(FenceKind.AGENT, str(script), secrets=(("password", str(secret)),))
    error = fence("", levels=((agent,),)).error
    assert "password=(masked)" in error and "hunter2" not in error


def test_a_missing_command_is_reported() -> None:
    assert "there is no such program" in fence("/etc/nosuch/fence").error


def test_a_node_that_lost_its_lease_meanwhile_does_not_fence(script: Path) -> None:
    (script.parent / "deed").write_text("exit 0\n")
    assert "lease has run out" in fence(str(script), may_serve=False).error
    assert not (script.parent / "said").exists()


def test_a_host_that_was_paused_meanwhile_does_not_fence(script: Path) -> None:
    (script.parent / "deed").write_text("exit 0\n")
    moments = iter([1000.0, 1001.5])
    assert "was paused for 1.50 s" in fence(str(script), clock=lambda: next(moments)).error
    assert not (script.parent / "said").exists()


def stopped(command: str, *, once: Path | None) -> Fenced:
    """Have a node fenced, cancel that at once or when the file `once` exists, and wait for the result."""

    async def stop(fences: FenceRunner) -> None:
        if once is not None:
            await asyncio.to_thread(wait_until, once.exists, "the beginning of the command")
        fences.stop(2)

    return fence(command, meanwhile=stop)


def test_a_cancelled_command_is_ended_with_all_its_children(script: Path) -> None:
    child = script.parent / "fence.child"
    (script.parent / "deed").write_text("sleep 1000 &\necho $! > $0.new\nmv $0.new $0.child\nwait\n")
    assert "SIGTERM" in stopped(str(script), once=child).error
    wait_until(lambda: not is_alive(int(child.read_text())), "the end of what it started")


def test_a_command_that_is_cancelled_before_it_begins_is_not_started(script: Path) -> None:
    (script.parent / "deed").write_text("exit 0\n")
    assert "not started" in stopped(str(script), once=None).error
    assert not (script.parent / "said").exists()


def test_each_attempt_uses_the_next_device(tmp_path: Path) -> None:
    levels = ((own_command("/bin/false"),), (own_command("/bin/true"),))
    first, second, third = (fence("", levels=levels, attempt=number) for number in range(3))
    assert first.error.startswith("/bin/false: 'false' (process ")
    assert not first.is_last
    assert (second.error, second.device, second.is_last) == ("", "/bin/true", True)
    assert third.device == "/bin/false"


def test_devices_of_one_level_all_have_to_succeed() -> None:
    good, bad = own_command("/bin/true"), own_command("/bin/false")
    assert fence("", levels=((good, good),)).device == "/bin/true and /bin/true"
    assert "/bin/false" in fence("", levels=((good, bad),)).error


def test_a_delay_is_kept_and_is_no_pause(script: Path) -> None:
    (script.parent / "deed").write_text("exit 0\n")
    began_s = time.monotonic()
    moments = iter([1000.0, 1001.0])
    assert fence("", levels=((own_command(str(script), delay_s=1),),), clock=moments.__next__).error == ""
    assert time.monotonic() - began_s >= 1


def asked(*level: FenceDevice) -> tuple[DeviceState, ...]:
    """What the devices of node 2 say about its state."""

    async def run() -> Input:
        said: asyncio.Queue[Input] = asyncio.Queue()
        children = Children()
        tasks = Tasks(lambda _name, error: said.put_nowait(error))  # type: ignore[arg-type]
        devices = FenceDevices(children, Fencer(children, realtime=False), None, tasks.spawn)
        fences = FenceRunner(
            devices, said.put_nowait, tasks.spawn, may_serve=lambda: True, clock=count(0, 4).__next__
        )
        fences.set_levels({2: (level,)})
        fences.check(CheckFence(7, 2, "10.0.0.3"))
        async with asyncio.timeout(LIMIT_S):
            return await said.get()

    heard = asyncio.run(run())
    assert isinstance(heard, FenceChecked)
    assert heard.check_id == 7
    return heard.devices


def test_a_trusted_command_is_asked_for_a_state(script: Path) -> None:
    (script.parent / "deed").write_text("exit 2\n")
    (state,) = asked(replace(own_command(str(script)), trust_status=True))
    assert (state.state, state.is_trusted) == ("off", True)


def test_a_command_is_asked_for_a_state_only_if_it_knows_that_word(script: Path) -> None:
    (script.parent / "deed").write_text("exit 2\n")
    assert asked(own_command(str(script)))[0] == DeviceState(str(script), 0, "", "", 4, LIMIT_S)
    assert not (script.parent / "said").exists(), "an old script might switch the node off"
    knows = FenceDevice(FenceKind.COMMAND, str(script), (("status", "yes"),))
    assert asked(knows)[0].state == "off"
    assert (script.parent / "said").read_text() == "status 2 10.0.0.3\n"
    (script.parent / "deed").write_text("echo Status: ON\n")
    assert asked(knows)[0].state == "on"
    (script.parent / "deed").write_text("echo no route; exit 1\n")
    assert asked(knows)[0].error.endswith("ended with status 1: no route")
    assert "there is no such program" in asked(own_command("/etc/nosuch/fence"))[0].error
