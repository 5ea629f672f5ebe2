# SPDX-License-Identifier: GPL-3.0-or-later
"""`python -m ctdbpy.agent.run_job NAME [ARGUMENTS]`: run an essential job that no agent can be asked for."""

from __future__ import annotations

import logging
import os
import sys
from contextlib import suppress

from ctdbpy.agent import job_process
from ctdbpy.agent.job_table import JOBS
from ctdbpy.runtime.event import ScriptEvent

log = logging.getLogger("ctdbpy.agent")


def main() -> None:
    """Run the job once, unless it runs already. Its conditions only go to the log."""
    name, *arguments = sys.argv[1:]
    (job,) = (each for each in JOBS if each.name == name)
    event = ScriptEvent.from_environment(name, arguments, os.environ)
    os.chdir("/")
    with suppress(BlockingIOError):
        outcome = job_process.run(job, JOBS[job], event, may_wait=False)
        for condition in outcome.conditions or ():
            log.warning("%s", condition.text)


if __name__ == "__main__":
    main()
