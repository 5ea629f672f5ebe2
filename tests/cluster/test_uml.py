# SPDX-License-Identifier: GPL-3.0-or-later
"""The lab's quick Linux client."""

from __future__ import annotations

from contextlib import closing

import pytest

from ctdbpy.errors import LabError
from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.stack import images
from ctdbpy.lab.uml.guest import NodeGuest, UmlGuest

pytestmark = [pytest.mark.release, pytest.mark.timeout(1200)]


def test_guests_have_kernel_clients_run_commands_and_leave_nothing_behind():
    with Lab(nodes=1, clients=1) as lab:
        with (
            closing(UmlGuest(lab, "c0", "10.78.0.150")) as guest,
            closing(UmlGuest(lab, "c0", "10.78.0.151")) as other,
        ):
            guest.run("modprobe -a nfsv3 nfsv4 cifs", timeout_s=60)
            for address in (lab.address("n0"), lab.address("c0"), other.address):
                guest.run(f"ping -c1 -W20 {address}", timeout_s=60)
            with pytest.raises(LabError, match="exit code 3; output:\nwrong"):
                guest.run("echo wrong; exit 3", timeout_s=60)
            with pytest.raises(LabError, match="KILL"):
                guest.run("sleep 600", timeout_s=1)
            assert guest.run(f"echo {'x' * 20000}", timeout_s=60) == "x" * 20000
            guest.start("hostname; sleep 600", "name")
            wait_until(
                "it is logged", lambda: (guest.logs / "name").read_text() == "guest150\n", timeout_s=60
            )
        lab.wait_for("c0", "! pgrep -l uml", timeout_s=30)


@pytest.mark.long
def test_a_guest_with_systemd_takes_the_place_of_a_node():
    image = images.prepare(images.default_samba(), "ctdbpy", ["systemd", "kmod"])
    with Lab(nodes=2, clients=0) as lab:
        etc = NodeGuest.files(lab, "n0") / "etc"
        etc.mkdir(parents=True)
        (etc / "motd").write_text("own file")
        with closing(NodeGuest(lab, "n0", image)) as node:
            assert node.run("hostname; cat /proc/1/comm /etc/motd", timeout_s=60) == "n0\nsystemd\nown file"
            for network in ("private", "public"):
                lab.shell("n1", f"ping -c1 -W20 {lab.address('n0', network)}")
