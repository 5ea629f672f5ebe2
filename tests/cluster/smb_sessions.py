# SPDX-License-Identifier: GPL-3.0-or-later
"""SMB sessions and open files that a test holds while something changes."""

from __future__ import annotations

import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress

from ctdbpy.errors import LabError
from ctdbpy.lab import wait_until
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD

#: Windows gives up after this time.
CLIENT_TIMEOUT_S = 60


def connect(bed, address, timeout_s=3):
    with bed.lab.network("c0"):
        return closing(
            smb.SmbConnection(
                address, bed.share, bed.user, PASSWORD, connect_timeout_s=1, timeout_s=timeout_s
            )
        )


def write(client, name="common", sharing=7):
    handle = client.call(smb.create(name, smb.READ_AND_WRITE, smb.OPEN_IF, sharing=sharing)).handle
    client.call(smb.write(handle, 0, b"x"))
    return handle


def serves(bed, name="common", addresses=()):
    with suppress(OSError, LabError):
        for address in addresses or bed.addresses:
            with connect(bed, address) as client:
                client.call(smb.close(write(client, name)))
        return True
    return False


def smbclient(bed, host, share, user):
    """The command that logs in at a node's fixed address."""
    return ["smbclient", "-s", "/dev/null", f"//{bed.lab.address(host)}/{share}", "-U", f"{user}%{PASSWORD}"]


def run(bed, host, *argv):
    return bed.lab.run(host, argv, timeout_s=3 * CLIENT_TIMEOUT_S, check=False)


def put(bed, host, share, user):
    """Returns "written", or what smbclient has said."""
    done = run(bed, "c0", *smbclient(bed, host, share, user), "-c", "put /etc/passwd file")
    return done.stdout + done.stderr if done.returncode else "written"


def listed_shares(bed):
    return {each["share"]: each for each in json.loads(bed.ctl("--json share list", "n1"))["shares"]}


def status(bed):
    return bed.ctl("status --check", "n1", check=False)


def wait(bed, what, condition, timeout_s=CLIENT_TIMEOUT_S):
    began_s = time.monotonic()
    try:
        wait_until(what, condition, timeout_s=timeout_s, pause_s=1)
    finally:
        print(f"{what}: {time.monotonic() - began_s:.0f} s", status(bed), sep="\n")


@contextmanager
def session_kept(bed, host):
    with connect(bed, bed.holders()[host][0], CLIENT_TIMEOUT_S) as client:
        yield
        write(client)


@contextmanager
def open_file_in(network, address, share, user):
    """Yields a function that writes, and says whether that has worked."""
    with network:
        connection = smb.SmbConnection(address, share, user, PASSWORD)
    with closing(connection):
        handle = connection.call(smb.create(f"{user}{address}", smb.READ_AND_WRITE, smb.OPEN_IF)).handle

        def write(size=1):
            try:
                return bool(connection.call(smb.write(handle, 0, bytes(size))))
            except (smb.SmbError, ConnectionError):
                return False

        yield write


@contextmanager
def writing(opened):
    def write_on():
        while not ended.wait(0.02):
            assert write(60_000)

    ended = threading.Event()
    with opened as write, ThreadPoolExecutor() as pool:
        job = pool.submit(write_on)
        try:
            yield
        finally:
            ended.set()
        job.result()
