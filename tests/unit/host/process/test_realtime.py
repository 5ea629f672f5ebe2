# SPDX-License-Identifier: GPL-3.0-or-later
"""Locked memory and real-time priority.

Each test uses a process of its own, because they last until it ends.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from typing import Any

import pytest

pytestmark = pytest.mark.root

HEAD = """
import json, mmap, os, resource, subprocess, sys
from pathlib import Path
from ctdbpy.host.process.realtime import *
def locked_kib():
    line = next(l for l in Path("/proc/self/status").read_text().splitlines() if l.startswith("VmLck:"))
    return int(line.split()[1])
"""

WITHOUT_RIGHTS = ["setpriv", "--bounding-set", "-all", "--inh-caps", "-all"]


def in_process(body: str, *prefix: str) -> Any:
    done = subprocess.run(
        [*prefix, sys.executable, "-c", HEAD + body], capture_output=True, timeout=60, check=False
    )
    assert done.returncode == 0, done.stderr.decode()
    return json.loads(done.stdout)


@pytest.mark.root("CAP_IPC_LOCK")
def test_memory_is_locked_and_later_maps_from_their_first_use() -> None:
    result = in_process("""
outcome = lock_memory()
before = locked_kib()
size = 64 << 20
later = mmap.mmap(-1, size)
resident_pages = int(Path("/proc/self/statm").read_text().split()[1])
later[0:4096] = b"x" * 4096
print(json.dumps([outcome.succeeded, outcome.text, before, resident_pages * 4]))
""")
    done, text, locked_kib, resident_kib = result
    assert (done, text) == (True, "memory locked")
    assert locked_kib > 1000
    assert resident_kib < 60 * 1024


def test_a_limit_that_may_not_be_exceeded_is_reported_and_allocation_still_works() -> None:
    done, text, size = in_process(
        """
resource.setrlimit(resource.RLIMIT_MEMLOCK, (8 << 20, 8 << 20))
outcome = lock_memory()
print(json.dumps([outcome.succeeded, outcome.text, len(bytearray(64 << 20))]))
""",
        *WITHOUT_RIGHTS,
    )
    assert not done
    assert text == (
        "cannot lock memory: RLIMIT_MEMLOCK is 8 MiB and CAP_IPC_LOCK is missing; "
        "set LimitMEMLOCK=infinity in the service or run as root"
    )
    assert size == 64 << 20


def test_priority_is_set_and_not_inherited_by_children() -> None:
    done, text, policy, child = in_process("""
outcome = raise_priority()
asks = [sys.executable, "-c", "import os; print(os.sched_getscheduler(0))"]
child = subprocess.run(asks, capture_output=True)
print(json.dumps([outcome.succeeded, outcome.text, os.sched_getscheduler(0), int(child.stdout)]))
""")
    if not done:
        # In a control group without a real-time budget even root is refused. The reason must say so.
        assert "cpu.rt_runtime_us" in text or "RLIMIT_RTPRIO" in text
        return
    assert text == "real-time priority 40 taken (SCHED_FIFO)"
    assert policy == os.SCHED_FIFO | os.SCHED_RESET_ON_FORK
    assert child == os.SCHED_OTHER


def test_without_the_right_to_priority_the_reason_names_the_setting() -> None:
    done, text, policy = in_process(
        """
outcome = raise_priority()
print(json.dumps([outcome.succeeded, outcome.text, os.sched_getscheduler(0)]))
""",
        *WITHOUT_RIGHTS,
    )
    assert not done
    assert text.startswith("cannot take real-time priority: Operation not permitted (RLIMIT_RTPRIO is 0;")
    assert policy == os.SCHED_OTHER


@pytest.mark.root("CAP_SYS_NICE")
def test_precedence_is_set_and_not_inherited_by_children() -> None:
    done, text, policy, nice, child = in_process("""
outcome = set_nice()
asks = [sys.executable, "-c", "import os; print(os.getpriority(os.PRIO_PROCESS, 0))"]
child = subprocess.run(asks, capture_output=True)
nice = os.getpriority(os.PRIO_PROCESS, 0)
print(json.dumps([outcome.succeeded, outcome.text, os.sched_getscheduler(0), nice, int(child.stdout)]))
""")
    assert (done, text) == (True, "nice value -20 taken")
    assert (policy, nice, child) == (os.SCHED_OTHER | os.SCHED_RESET_ON_FORK, -20, 0)


@pytest.mark.root("CAP_SYS_NICE")
@pytest.mark.skipif(not os.path.exists("/proc/self/autogroup"), reason="this kernel does not group sessions")
@pytest.mark.parametrize(("leads_session", "nice"), [(True, -20), (False, 0)])
def test_only_a_session_of_its_own_gets_precedence(leads_session: bool, nice: int) -> None:
    body = f"""
os.setsid()
if not {leads_session} and os.fork():
    sys.exit(os.wait()[1])
set_nice()
print(Path("/proc/self/autogroup").read_text().split()[-1])
"""
    assert in_process(body) == nice


def test_without_the_right_to_precedence_the_reason_names_the_setting() -> None:
    done, text, nice = in_process(
        """
outcome = set_nice()
print(json.dumps([outcome.succeeded, outcome.text, os.getpriority(os.PRIO_PROCESS, 0)]))
""",
        *WITHOUT_RIGHTS,
    )
    assert (done, nice) == (False, os.getpriority(os.PRIO_PROCESS, 0))
    assert text == (
        "cannot take nice value -20: Permission denied (set LimitNICE=-20 in the service or run as root)"
    )
