# SPDX-License-Identifier: GPL-3.0-or-later
"""A stack with a storage driver, and programs that write to its file system during a failover."""

from __future__ import annotations

import time
from contextlib import contextmanager

from ctdbpy.lab import wait_until
from ctdbpy.lab.stack import Stack, StackSpec

LIMIT_S = 120
SPECS = {"cephfs": StackSpec(3, "4.25", "cephfs"), "gluster": StackSpec(3, "4.25", "gluster")}
NO_TIMEOUTS = {
    "cephfs": "ceph fs set nas session_timeout 3000; ceph fs set nas session_autoclose 3000",
    "gluster": "gluster --mode=script volume set nas network.ping-timeout 1000 server.tcp-user-timeout 1000 "
    "server.keepalive-time 1000 client.keepalive-time 1000",
}
_LOCKED = """
import fcntl, os, sys
fd = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
fcntl.lockf(fd, fcntl.LOCK_EX)
"""
_WRITE_OLD = """
os.pwrite(fd, b"old", 0)
print("writing", flush=True)
while not os.path.exists("/run/stop"):
    os.pwrite(fd, b"old", 0)
    os.fsync(fd)
"""
_WRITE_NEW = 'os.pwrite(fd, b"new", 0); os.fsync(fd)'


def without_timeouts(stack):
    """Have a stack that is not up yet raise the file system's timeouts, so that only a driver frees locks.

    That has to precede the mounts. A ceph-fuse that runs would renew its capabilities at the new interval,
    but they would expire after the old timeout, and its reads and writes would hang in between.
    """
    create = stack.storage.create

    def create_without_timeouts():
        create()
        stack.lab.shell("n0", NO_TIMEOUTS[stack.spec.fs])

    stack.storage.create = create_without_timeouts
    return stack


@contextmanager
def stack_with_driver(fs, tolerance_s=2):
    stack = Stack(SPECS[fs], "ctdbpy", storage_driver=True, tunables={"PauseTolerance": tolerance_s})
    with without_timeouts(stack):
        stack.lab.wait_for("n0", "ctdbctl status --check")
        try:
            yield stack
        finally:
            for host in stack.lab.nodes:
                print(f"--- {host} said:\n{stack.cluster.log(host).read_text()[-8000:]}")


def keep_writing(lab, host, path):
    """Start a program that holds a lock on the file, and writes "old" until an error or /run/stop."""
    log = lab.path(host, "/var/log/writer")
    log.write_text("")
    lab.path(host, "/run/stop").unlink(missing_ok=True)
    writer = lab.spawn(host, ["python3", "-c", _LOCKED + _WRITE_OLD, path], log)
    assert wait_until("it writes", log.read_text, timeout_s=LIMIT_S).startswith("writing")
    return writer


def take_over(lab, host, path):
    began_s = time.monotonic()
    lab.run(host, ["python3", "-c", _LOCKED + _WRITE_NEW, path], timeout_s=LIMIT_S)
    print(f"{host} has taken over after {time.monotonic() - began_s:.1f} s")


def releases(stack):
    return sum(
        stack.cluster.log(host).read_text().count("has released lost node") for host in stack.lab.nodes
    )
