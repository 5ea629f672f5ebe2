# SPDX-License-Identifier: GPL-3.0-or-later
"""The built-in devices switch a host off and say so only when it is off.

The other sides are OpenIPMI's simulator of a management controller, and Net-SNMP.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext

import pytest

from ctdbpy.config.schema.fence_devices import FenceDevice, FenceKind
from ctdbpy.daemon.fencing.devices import to_fencer_device
from ctdbpy.daemon.helpers.fencer import device_protocol
from ctdbpy.daemon.helpers.fencer.ipc import CancelRequest, Device, FenceAction
from tests.unit.daemon.conftest import wait_until
from tests.unit.daemon.helpers.fencer.conftest import EXPIRING_S, SECRET, Box, Process, free_port, ipmi

pytestmark = pytest.mark.release

Start = Callable[..., Process]


def snmp(box: Box, outlet: str = "7", model: str = "apc") -> Device:
    options = (("outlet", outlet), ("port", str(box.port)), ("model", model))
    secrets = (("community", str(box.directory / "secret")),)
    return to_fencer_device(FenceDevice(FenceKind.SNMP, "127.0.0.1", options, secrets))


@pytest.fixture(params=["controller", "switch"])
def box(request: pytest.FixtureRequest) -> Box:
    found: Box = request.getfixturevalue(request.param)
    return found


@pytest.fixture
def device(box: Box, request: pytest.FixtureRequest) -> Device:
    return ipmi(box) if request.node.callspec.params["box"] == "controller" else snmp(box)


def test_a_host_is_switched_off_and_on(start: Start, box: Box, device: Device) -> None:
    fencer = start(device)
    assert fencer.ask(FenceAction.STATUS).state == "on"
    assert fencer.ask(FenceAction.OFF).state == "off"
    assert not box.has_power
    assert fencer.ask(FenceAction.STATUS).state == "off"
    again = fencer.ask(FenceAction.OFF)
    assert (again.state, again.has_switched) == ("off", False), "off already"
    assert fencer.ask(FenceAction.ON).state == "on"
    assert box.has_power


def test_a_device_that_accepts_the_order_and_does_nothing_is_noticed(
    start: Start, box: Box, device: Device
) -> None:
    (box.directory / "lies").touch()
    answer = start(device).ask(FenceAction.OFF, limit_s=EXPIRING_S)
    assert answer.state == ""
    assert answer.error == "it accepts the command, but the host does not go off"
    assert box.told


def test_a_device_that_acts_late_is_waited_for(start: Start, box: Box, device: Device) -> None:
    (box.directory / "lies").touch()
    fencer = start(device)
    fencer.order(FenceAction.OFF)
    wait_until(lambda: box.told, "the device has the order")
    box.lose_power()
    assert fencer.answer().state == "off"


def test_a_host_that_is_off_already_gets_no_order(start: Start, box: Box, device: Device) -> None:
    (box.directory / "refuses").touch()
    box.lose_power()
    assert start(device).ask(FenceAction.OFF).state == "off"
    assert not box.told


def test_a_refusal_counts_only_if_the_host_stays_on(start: Start, box: Box, device: Device) -> None:
    (box.directory / "refuses").touch()
    (box.directory / "lies").touch()
    fencer = start(device)
    answer = fencer.ask(FenceAction.OFF)
    assert (answer.state, box.told) == ("", True)
    assert answer.error and "accepts" not in answer.error
    (box.directory / "lies").unlink()
    (box.directory / "told").unlink()
    assert fencer.ask(FenceAction.OFF).state == "off"
    assert box.told


@pytest.mark.parametrize("goes_off", [False, True])
def test_a_refused_request_is_not_repeated(goes_off: bool) -> None:
    requests = []

    class Refusing:
        def open(self):
            yield from ()

        def is_on(self):
            yield from ()
            return not (goes_off and requests)

        def set_power(self, *, on):
            assert not requests
            requests.append(on)
            raise device_protocol.DeviceError("refused")

    with nullcontext() if goes_off else pytest.raises(device_protocol.DeviceError, match="refused"):
        list(device_protocol.switch(Refusing(), on=False))
    assert requests == [False]


def test_a_wrong_secret_is_named(start: Start, box: Box, device: Device) -> None:
    secret = box.directory / "secret"
    secret.write_text("wrong\n")
    fencer = start(device)
    error = fencer.ask(FenceAction.STATUS, limit_s=0.5).error
    assert "password is wrong" in error or "not finished" in error, "SNMP ignores strangers"
    # The administrator writes the right one, with the line end of another system.
    secret.write_text(f"\ufeff{SECRET}\r\n")
    assert fencer.ask(FenceAction.STATUS).state == "on"
    secret.unlink()
    assert "secret': No such file" in start(device).ask(FenceAction.OFF).error
    assert box.has_power


def test_an_order_that_is_given_up_is_answered_at_once(start: Start, box: Box, device: Device) -> None:
    (box.directory / "lies").touch()
    fencer = start(device)
    fencer.send(CancelRequest(fencer.order(FenceAction.OFF)))
    assert fencer.answer().error == "it was cancelled"


def test_a_question_does_not_end_a_fence(start: Start, box: Box, device: Device) -> None:
    (box.directory / "lies").touch()
    fencer = start(device)
    fencer.order(FenceAction.OFF)
    fencer.order(FenceAction.STATUS)
    assert "busy" in fencer.answer().error
    box.lose_power()
    assert fencer.answer().state == "off"


def test_a_question_gives_way_to_fencing(start: Start, box: Box, device: Device) -> None:
    fencer = start(device)
    first, second = fencer.order(FenceAction.STATUS), fencer.order(FenceAction.OFF)
    answers = {answer.request_id: answer for answer in (fencer.answer(), fencer.answer())}
    assert answers[second].state == "off"
    assert answers[first].state == "on" or "was needed" in answers[first].error


def test_a_device_that_is_not_there_fails_soon(start: Start, controller: Box) -> None:
    controller.port = free_port()
    fencer = start(ipmi(controller))
    assert fencer.ask(FenceAction.OFF).error == "it cannot be reached: nothing answers at its port"


def test_an_unknown_user_is_named(start: Start, controller: Box) -> None:
    assert (
        start(ipmi(controller, username="nobody")).ask(FenceAction.OFF).error == "it does not know this user"
    )


def test_an_outlet_that_does_not_exist_is_named(start: Start, switch: Box) -> None:
    assert "no such outlet" in start(snmp(switch, "9")).ask(FenceAction.OFF).error


def test_a_community_that_may_only_read_is_named(start: Start, switch: Box) -> None:
    (switch.directory / "secret").write_text("reader")
    fencer = start(snmp(switch))
    assert fencer.ask(FenceAction.STATUS).state == "on"
    assert "may only read" in fencer.ask(FenceAction.OFF).error or switch.has_power


def test_a_tripp_lite_switch_with_an_lx_card(start: Start, switch: Box) -> None:
    fencer = start(snmp(switch, model="tripplite-lx"))
    assert [fencer.ask(deed).state for deed in (FenceAction.STATUS, FenceAction.OFF)] == ["on", "off"]
    assert not switch.has_power


def test_failed_log_ins_do_not_use_up_the_sessions_of_a_controller(start: Start, controller: Box) -> None:
    secret = controller.directory / "secret"
    secret.write_text("wrong\n")
    fencer = start(ipmi(controller))
    # The simulator has 63 sessions.
    assert {fencer.ask(FenceAction.STATUS).error for _ in range(70)} == {
        "the password is wrong, or another device answers"
    }
    secret.write_text(SECRET)
    assert fencer.ask(FenceAction.STATUS).state == "on"
