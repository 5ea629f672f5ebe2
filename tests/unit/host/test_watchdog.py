# SPDX-License-Identifier: GPL-3.0-or-later
"""Watchdogs with odd drivers, and what is named as one by mistake.

tests/cluster/test_watchdog.py has a real one.
"""

from __future__ import annotations

import errno
import os
import struct
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest

from ctdbpy.errors import HostError
from ctdbpy.host import ioctls, watchdog
from ctdbpy.host.watchdog import Watchdog, arm


def test_a_file_is_refused_and_keeps_its_data(tmp_path: Path) -> None:
    file = tmp_path / "disk"
    file.write_text("data")
    with pytest.raises(HostError, match="it is not a watchdog device"):
        arm(str(file), 10)
    assert file.read_text() == "data"


def test_the_numbers_of_the_ioctls_are_those_of_the_kernel() -> None:
    source = "#include <linux/watchdog.h>\n" + "".join(
        f'_Static_assert(WDIOC_{verb}{what} == {getattr(ioctls, f"WDIOC_{verb}{what}")}u, "{verb}{what}");\n'
        for verb in ("SET", "GET")
        for what in ("TIMEOUT", "PRETIMEOUT")
    )
    subprocess.run(["gcc", "-fsyntax-only", "-xc", "-"], input=source, text=True, check=True, timeout=60)


class Driver:
    """Stands in for a driver that needs its hardware. pretimeout None: it does not know these ioctls."""

    def __init__(self, pretimeout: int | None, *, is_fixed: bool = False) -> None:
        self.timeout, self.pretimeout, self.is_fixed = 30, pretimeout, is_fixed

    def ioctl(self, _fd: int, request: int, data: bytes) -> bytes:
        name = "timeout" if request in (ioctls.WDIOC_SETTIMEOUT, ioctls.WDIOC_GETTIMEOUT) else "pretimeout"
        if getattr(self, name) is None or (self.is_fixed and request == ioctls.WDIOC_SETPRETIMEOUT):
            raise OSError(errno.ENOTTY, "unknown")
        if request in (ioctls.WDIOC_SETTIMEOUT, ioctls.WDIOC_SETPRETIMEOUT):
            setattr(self, name, *struct.unpack("i", data))
        return struct.pack("i", getattr(self, name))

    def arm(self, monkeypatch: pytest.MonkeyPatch) -> Watchdog:
        monkeypatch.setattr(watchdog, "fcntl", SimpleNamespace(ioctl=self.ioctl))
        found = arm(os.devnull, 10)
        os.close(found.fd)
        return found


@pytest.mark.parametrize("pretimeout", [9, 0, None])
def test_a_host_has_the_whole_timeout(monkeypatch: pytest.MonkeyPatch, pretimeout: int | None) -> None:
    driver = Driver(pretimeout)
    found = driver.arm(monkeypatch)
    assert (found.timeout_s, found.warning) == (10, "")
    assert not driver.pretimeout


def test_a_watchdog_that_keeps_its_pretimeout_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(HostError, match="keeps its pretimeout of 9 s"):
        Driver(9, is_fixed=True).arm(monkeypatch)


@pytest.mark.parametrize(
    ("place", "value"),
    [
        ("dev/char/1:3", "0"),
        ("dev/char/1:3", "1"),
        ("class/watchdog/watchdog0", "1"),
        ("module/ipmi_watchdog/parameters", "Y"),
    ],
)
def test_nowayout_is_reported(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, place: str, value: str
) -> None:
    (tmp_path / place).mkdir(parents=True)
    (tmp_path / place / "nowayout").write_text(f"{value}\n")
    monkeypatch.setattr(watchdog, "_SYSFS", tmp_path)
    if not place.startswith("dev"):
        monkeypatch.setattr(watchdog, "_DEFAULT_DEVICE", os.stat(os.devnull).st_rdev)
    assert ("nowayout=0" in Driver(0).arm(monkeypatch).warning) is (value != "0")
