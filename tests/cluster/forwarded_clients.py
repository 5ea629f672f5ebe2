# SPDX-License-Identifier: GPL-3.0-or-later
"""An SMB client with a lock, which a planned move leaves on its node, and a rival at another node."""

from __future__ import annotations

import itertools
import threading
import time
from contextlib import ExitStack, closing, contextmanager, suppress

from ctdbpy.errors import LabError
from ctdbpy.lab import wait_until
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD

TIMEOUT_S = 120
_names = itertools.count()


class Move(ExitStack):
    """The holder connects from c0 to `address` on `backend`. The rival connects from c1 to `aside`."""

    def __init__(self, bed, address=None, backend=None):
        super().__init__()
        self.bed, self.lab, self.name = bed, bed.lab, f"file{next(_names)}"
        bed.wait_balanced()
        holders = bed.holders()
        # The nodes take turns, or the one that is lost in each test would be banned for flapping.
        self.backend = backend or bed.nodes[int(self.name[4:]) % len(bed.nodes)]
        self.forwarder, self.aside = (each for each in bed.nodes if each != self.backend)
        self.address = address or holders[self.backend][0]
        self.rival = self.connect(holders[self.aside][0], "c1")
        self.wanted = self.open(self.rival)

    def connect(self, address=None, host="c0", timeout_s=20, **options):
        with self.lab.network(host):
            connection = smb.SmbConnection(
                address or self.address,
                self.bed.share,
                self.bed.user,
                PASSWORD,
                timeout_s=timeout_s,
                **options,
            )
        return self.enter_context(closing(connection))

    def open(self, connection, name="", **options):
        return connection.call(
            smb.create(name or self.name, smb.READ_AND_WRITE, smb.OPEN_IF, **options)
        ).handle

    def lock(self, **options):
        self.holder = self.connect(**options)
        self.held = self.open(self.holder)
        self.holder.call(smb.lock(self.held, 0, 10, smb.LOCK_NOW))

    def move(self, node=None, options=""):
        return self.bed.ctl(f"ip move {self.address} {node or self.forwarder} {options}", self.aside)

    def forward(self, **options):
        """Take the lock, and move the address."""
        self.lock(**options)
        self.move()
        assert self.keeps(self.backend)
        self.assert_held()

    def keeps(self, node):
        return f" {self.address}/" in self.lab.shell(node, "ip -brief address show dev lo")

    def rival_gets_lock(self):
        try:
            self.rival.call(smb.lock(self.wanted, 0, 10, smb.LOCK_NOW))
        except smb.SmbError as error:
            assert error.status in (smb.LOCK_NOT_GRANTED, smb.LOCK_CONFLICT)
            return False
        return True

    def assert_held(self):
        assert not self.rival_gets_lock()
        self.holder.call(smb.write(self.held, 0, b"held", through=True))

    def assert_reset(self, connection=None, timeout_s=10):
        """The client has to learn of it without sending a request."""
        connection = connection or self.holder
        connection.set_timeout(timeout_s)
        with suppress(ConnectionError):
            while True:
                list(connection.receive())

    def wait_until_clean(self):
        """No node keeps or forwards anything."""
        script = "! nft list tables | grep forwarding && ! ip xfrm policy | grep 'mark 0/0x8000000$'"
        for node in self.bed.nodes:
            self.lab.wait_for(node, script, timeout_s=TIMEOUT_S)
            assert not self.keeps(node)

    @contextmanager
    def racing(self):
        """Meanwhile the holder writes and the rival asks, all the time."""
        race = Race(self)
        threads = [threading.Thread(target=each, daemon=True) for each in (race.write, race.ask)]
        for each in threads:
            each.start()
        try:
            yield race
        finally:
            race.stopping.set()
            for each in threads:
                each.join(TIMEOUT_S)
        assert not race.failures
        assert race.last_write_s < (race.granted_s or float("inf")), "two clients have held the lock"


class Race:
    """Times are monotonic. last_write_s: when the last write under the lock was sent."""

    def __init__(self, move):
        self._move = move
        self.stopping = threading.Event()
        self.began_s = self.last_write_s = self._worked_s = time.monotonic()
        self.granted_s = self.reset_s = self.reconnected_s = None
        self.longest_wait_s = 0.0
        self.failures = []

    def write(self):
        move = self._move
        move.holder.set_timeout(60)
        try:
            while not self.stopping.wait(0.2):
                sent_s = time.monotonic()
                move.holder.call(smb.write(move.held, 0, b"held", through=True))
                self.last_write_s = sent_s
                self._note_progress()
        except TimeoutError as error:
            self.failures.append(error)
        except (OSError, LabError):
            self.reset_s = time.monotonic()
            self._reconnect()

    def ask(self):
        self._move.rival.set_timeout(TIMEOUT_S)
        try:
            while not self.stopping.wait(0.2) and self.granted_s is None:
                if self._move.rival_gets_lock():
                    self.granted_s = time.monotonic()
        except (OSError, LabError, AssertionError) as error:
            self.failures.append(error)

    def wait_for_cut(self):
        wait_until(
            "the holder is back, and the rival has the lock",
            lambda: self.failures or (self.reconnected_s and self.granted_s),
            timeout_s=TIMEOUT_S,
        )

    def wait_for_write(self):
        now_s = time.monotonic()
        wait_until(
            "the holder writes",
            lambda: self.last_write_s > now_s or self.reset_s or self.failures,
            timeout_s=TIMEOUT_S,
        )
        assert (self.reset_s, self.granted_s) == (None, None)

    def _reconnect(self):
        while not self.stopping.wait(0.1):
            with suppress(OSError, LabError):
                self._move.open(self._move.connect(connect_timeout_s=0.5, timeout_s=5), "other")
                self.reconnected_s = time.monotonic()
                self._note_progress()
                return

    def _note_progress(self):
        self.longest_wait_s = max(self.longest_wait_s, time.monotonic() - self._worked_s)
        self._worked_s = time.monotonic()
