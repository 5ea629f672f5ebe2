# SPDX-License-Identifier: GPL-3.0-or-later
"""`python -m ctdbpy.agent.run_job NAME [ARGUMENTS]`: run an essential job that no agent can be asked for."""

from __future__ import annotations

import logging
import os
import sys
from contextlib import suppress

from ctdbpy.agent import job_process
from ctdbpy.runtime import subjects
from ctdbpy.runtime.declarations import Job
from ctdbpy.runtime.node import Node

log = logging.getLogger("ctdbpy.agent")


def main() -> None:
    """Run the job once, unless it runs already. Its conditions only go to the log."""
    name, *arguments = sys.argv[1:]
    job = subjects.find(Job, name)
    node = Node.from_environment(os.environ)
    os.chdir("/")
    with suppress(BlockingIOError):
        outcome = job_process.run(job, node, arguments, may_wait=False)
        for condition in outcome.conditions or ():
            log.warning("%s", condition.text)


if __name__ == "__main__":
    main()
