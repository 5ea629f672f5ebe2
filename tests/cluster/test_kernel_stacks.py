# SPDX-License-Identifier: GPL-3.0-or-later
"""Nodes with kernels of their own behave as the lab's other hosts do."""

from __future__ import annotations

import signal

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.stack import images
from ctdbpy.lab.uml import kernel
from tests.cluster import pings

# The first run builds a kernel.
pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]


def test_commands_cables_and_power_work_as_on_other_nodes():
    image = images.prepare("4.22", "ctdbpy")
    with Lab(nodes=2, image=str(image), cluster="empty", kernel=str(kernel.prepare_for_nodes())) as lab:

        def reaches(host, peer):
            return pings.reaches(lab, host, peer, wait_s=2, timeout_s=60)

        done = lab.run(
            "n0",
            ["sh", "-c", "cat; echo $A >&2; exit 3"],
            timeout_s=200,
            check=False,
            input="in",
            env={"A": "a"},
        )
        assert (done.returncode, done.stdout, done.stderr) == (3, "in", "a\n")
        assert "gfs2" in lab.shell("n0", "cat /proc/filesystems")

        sleeper = lab.spawn("n0", ["sh", "-c", "touch /run/up; exec sleep 600"], lab.path("n0", "/tmp/log"))
        wait_until("the command runs", lab.path("n0", "/run/up").exists, timeout_s=60)
        sleeper.signal(signal.SIGTERM)
        assert sleeper.wait(timeout_s=60) == -signal.SIGTERM

        assert reaches("n0", "n1") and reaches("c0", "n1-pub")
        lab.silence("n0", "n1", "private")
        assert not reaches("n0", "n1") and reaches("n0", "n1-pub")
        lab.mend("n0")
        lab.freeze("n1")
        assert not reaches("n0", "n1")
        lab.thaw("n1")
        assert reaches("n0", "n1")

        lab.shell("n1", "echo kept >/opt/file; sync; echo shared | dd of=/dev/ubdb conv=fsync")
        lab.power_off("n1")
        lab.power_on("n1")
        assert lab.shell("n1", "cat /opt/file") == "kept\n"
        assert lab.shell("n0", "head -c 6 /dev/ubdb") == "shared"
