# SPDX-License-Identifier: GPL-3.0-or-later
"""Whether anything else works on this machine."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from benchmarks.performance_page.errors import PageError
from ctdbpy.lab.namespaces import state_dirs

_SAMPLE_S: Final = 2.0
#: The last run's lab may still be going down, and a job of cron ends soon.
_SAMPLES: Final = 60
_MOST_CORES: Final = 0.15


def find_other_work() -> str:
    """Watch the machine for a moment, and say what keeps it from being idle; "" if nothing does."""
    before_s = _busy_s()
    time.sleep(_SAMPLE_S)
    cores = (_busy_s() - before_s) / _SAMPLE_S
    for lab in state_dirs.list_all():
        ownership = lab.ownership()
        if ownership and not ownership.is_leftover():
            return f"the lab '{lab.name}' is up"
    return f"other work takes {cores:.2f} cores" if cores > _MOST_CORES else ""


def wait_idle(find: Callable[[], str] = find_other_work) -> None:
    """Return when the machine is idle. Raises `PageError` after two minutes."""
    for number in range(_SAMPLES):
        if not (work := find()):
            return
        if number == 0:
            print(f"waiting for an idle machine: {work}", flush=True)
    raise PageError(f"cannot measure on a busy machine: {work}")


def _busy_s() -> float:
    """The CPU time of all cores so far. What a hypervisor has taken counts, too."""
    fields = Path("/proc/stat").read_text(encoding="ascii").split()[1:9]
    user, nice, system, _idle, _iowait, irq, softirq, steal = map(int, fields)
    return (user + nice + system + irq + softirq + steal) / os.sysconf("SC_CLK_TCK")
