# SPDX-License-Identifier: GPL-3.0-or-later
"""The built-in IPMI device with a second, independent controller: pyghmi's, which VirtualBMC uses."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from ctdbpy.daemon.helpers.fencer.ipc import CancelRequest, FenceAction
from tests.unit.daemon.conftest import wait_until
from tests.unit.daemon.helpers.fencer import conftest
from tests.unit.daemon.helpers.fencer.conftest import EXPIRING_S, SECRET, Box, free_port, ipmi, run_box
from tests.unit.daemon.helpers.fencer.test_devices import Start

start = conftest.start


@contextmanager
def virtual_bmc(directory: Path, *, late_s: float = 0.0, key: str = "") -> Iterator[Box]:
    """pyghmi's controller."""
    box = Box(directory, free_port())
    program = str(Path(__file__).with_name("virtual_bmc.py"))
    yield from run_box([sys.executable, program, str(box.port), SECRET, str(late_s), key], box)


@pytest.mark.parametrize("late_s", [0.3, pytest.param(1.3, marks=pytest.mark.long)])
def test_a_slow_controller_switches_its_host_off(start: Start, tmp_path: Path, late_s: float) -> None:
    with virtual_bmc(tmp_path, late_s=late_s) as box:
        answer = start(ipmi(box)).ask(FenceAction.OFF)
        assert answer.state == "off", answer
        assert not box.has_power


def test_each_talk_has_a_session_of_its_own_and_closes_it(start: Start, tmp_path: Path) -> None:
    """This controller knows a session by the port of its client."""
    closed = tmp_path / "closed"
    closed.touch()
    with virtual_bmc(tmp_path) as box:
        fencer = start(ipmi(box))
        assert fencer.ask(FenceAction.STATUS).state == "on"
        (tmp_path / "lies").touch()
        number = fencer.order(FenceAction.OFF)
        wait_until(lambda: box.told, "the device has the order")
        fencer.send(CancelRequest(number))
        assert fencer.answer().error == "it was cancelled"
        assert "does not go off" in fencer.ask(FenceAction.OFF, limit_s=EXPIRING_S).error
        (tmp_path / "lies").unlink()
        assert fencer.ask(FenceAction.OFF).state == "off"
        # A log-in whose last answer is late is closed too, and then repeated.
        wait_until(lambda: len(closed.read_text().split()) >= 4, "all sessions are closed")


def test_a_controller_with_an_ipmi_key_needs_that_key(start: Start, tmp_path: Path) -> None:
    key = tmp_path / "key"
    with virtual_bmc(tmp_path, key="a-key") as box:
        plain = ipmi(box)
        fencer = start(plain, replace(plain, secrets=(*plain.secrets, ("key", str(key)))))
        assert "another IPMI key" in fencer.ask(FenceAction.STATUS).error
        for text, said in (
            ("a-key", "on"),
            ("0x" + b"a-key".hex().ljust(40, "0"), "on"),
            ("other", "another IPMI key"),
            ("0xabc", "pairs of hexadecimal digits"),
            ("ab" * 20, "need '0x'"),
        ):
            key.write_text(text)
            answer = fencer.ask(FenceAction.STATUS, device=1)
            assert answer.state == "on" if said == "on" else said in answer.error, (text, answer)
