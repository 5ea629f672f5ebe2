# SPDX-License-Identifier: GPL-3.0-or-later
"""Real programs on the kernel's SMB and NFS clients. Unlike the lab's own clients, they do not retry.

with LinuxClient(bed, bed.addresses[0], ["nfs4"]) as client, Workload(bed, {"affected": client}) as work:
    with work.event():
        bed.ctl("node drain 0 --yes")
    assert not work.finish().problems
"""

from ctdbpy.lab.clients.programs.linux_client import LinuxClient
from ctdbpy.lab.clients.programs.workload import Outcome, Report, Workload

__all__ = ["LinuxClient", "Outcome", "Report", "Workload"]
