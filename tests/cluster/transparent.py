# SPDX-License-Identifier: GPL-3.0-or-later
"""The test bed with a continuously available share, and clients of it that run in the test's own process."""

from __future__ import annotations

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest
from impacket import nt_errors

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.handles import HandleClient
from ctdbpy.lab.clients.smb_security import Kerberos
from ctdbpy.lab.stack import StackSpec
from tests.cluster.sambas import NEWEST

FILE_NOT_AVAILABLE = 0xC0000467
#: The tests wait for many failovers, and the second path would hide a cut link.
INIT_OPTIONS = ("--pause-tolerance", "2", "--no-second-path")


@contextmanager
def smb_bed(samba=NEWEST, fs="shared", *, continuous=True):
    """In the block, new sockets are in the client's network."""
    with Bed(StackSpec(3, samba, fs), ["smb"], init_options=INIT_OPTIONS) as bed, bed.lab.network("c0"):
        if continuous:
            make_continuous(bed)
        yield bed


def make_continuous(bed):
    said = bed.ctl(f"share continuous {bed.share} --yes")
    bed.wait_serving()
    return said


def address_of(bed, host):
    return bed.holders()[host][0]


def client_of(bed, host):
    return closing(HandleClient(address_of(bed, host), bed.share, bed.user, Kerberos.of(bed)))


def open_locked(client, count):
    """Open files exclusively, and lock a range in each."""
    handles = [client.open(f"{client.connection.session}-{number}", sharing=0) for number in range(count)]
    for handle in handles:
        client.lock(handle)
    return handles


def reclaim(client, handles):
    client.wait_for_reset()
    client.reconnect()
    for handle in handles:
        client.reclaim(handle)
        client.write(handle, b"mine")


def assert_locked_and_close(client, handles):
    for handle in handles:
        client.lock(handle, smb.UNLOCK)  # RANGE_NOT_LOCKED if the lock is lost.
        client.close_file(handle)


class Bystander:
    """A client of a node's fixed address. It asks for the holder's files, and pushes records of its own."""

    def __init__(self, bed, host, handles):
        self._client = HandleClient(bed.lab.address(host), bed.share)
        self._names = [handle.name for handle in handles]
        self._attempts = 0
        self._is_over = threading.Event()
        self._pool = ThreadPoolExecutor(1)
        self._work = self._pool.submit(self._run)

    def try_each_file(self):
        """Wait until each file has been refused once more."""
        wanted = self._attempts + len(self._names) + 1
        wait_until("it has tried each", lambda: self._attempts >= wanted or self._work.done(), timeout_s=120)
        if self._work.done():
            self._work.result()

    def close(self):
        self._is_over.set()
        with closing(self._client), self._pool:
            self._work.result()

    def _run(self):
        for name in itertools.cycle(self._names):
            if self._is_over.wait(0.005):
                return
            with pytest.raises(smb.SmbError) as refusal:
                self._client.connection.call(smb.create(name, smb.READ_AND_WRITE, smb.OPEN))
            assert refusal.value.status in (nt_errors.STATUS_SHARING_VIOLATION, FILE_NOT_AVAILABLE), refusal
            self._attempts += 1
            if self._attempts % 20 == 0:
                self._client.close_file(self._client.open("bystander"))
