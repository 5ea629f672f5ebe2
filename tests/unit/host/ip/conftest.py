# SPDX-License-Identifier: GPL-3.0-or-later
"""A network namespace for the test's own thread."""

from __future__ import annotations

import subprocess

import pytest

from ctdbpy.lab.namespaces import kernel


@pytest.fixture
def ip():
    """Runs lines of ip(8) in a new network, in which eth0 has 10.0.0.1/24 and fd00::1/64."""

    def run(*lines):
        return subprocess.check_output(["ip", "-batch", "-"], input="\n".join(lines), text=True, timeout=60)

    with open("/proc/thread-self/ns/net", "rb") as before:
        kernel.unshare(kernel.CLONE_NEWNET)
        try:
            run("link set lo up", "link add eth0 up type veth peer port", "link set port up")
            run("address add 10.0.0.1/24 dev eth0", "address add fd00::1/64 dev eth0 nodad")
            yield run
        finally:
            kernel.enter_network(before.fileno())
