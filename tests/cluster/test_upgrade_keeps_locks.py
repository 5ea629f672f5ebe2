# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl cluster upgrade --reboot` on booted hosts, under SMB clients that take locks."""

from __future__ import annotations

import os
import random
import select
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.stack import booted
from tests.cluster.installed import init_cluster

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

CLIENTS = 90
DEADLINE_S = 90


class Office:
    """Clients with their own IP addresses. Each pair shares a file, and uses two public addresses."""

    def __init__(self):
        self.is_closed = threading.Event()
        self.events = []
        self._holders = {}

    def count(self):
        return Counter(self.events)

    def work(self, number):
        """Lock a file for some seconds, close it, and pause. Like Linux, reconnect only for the next job."""
        chance, connection = random.Random(number), self.connect(number)
        self.events.append("connected")
        while not self.is_closed.wait(chance.uniform(0.1, 6)):
            if select.select([connection], [], [], 0)[0]:
                self.events.append("sent over")
                connection.close()
                connection = self.connect(number)
            name = f"file{number // 2}"
            try:
                handle = connection.call(smb.create(name, smb.READ_AND_WRITE, smb.OPEN_IF)).handle
            except OSError:
                self.events.append("crossed a reset")
                continue
            try:
                self._use(connection, handle, name, chance.uniform(0.1, 2))
            except OSError:
                self.events.append("lost a file")
        connection.close()

    def _use(self, connection, handle, name, hold_s):
        try:
            connection.call(smb.lock(handle, 0, 10, smb.LOCK_NOW))
        except smb.SmbError:
            self.events.append("refused")
        else:
            is_alone = self._holders.setdefault(name, connection) is connection
            self.events.append("locked" if is_alone else "two holders")
            time.sleep(hold_s)
            self._holders.pop(name, None)
            connection.call(smb.write(handle, 0, b"x"))
            connection.call(smb.lock(handle, 0, 10, smb.UNLOCK))
        connection.call(smb.close(handle))

    @staticmethod
    def source(number):
        return f"192.0.2.{120 + number}"

    def connect(self, number):
        address = booted.ADDRESSES[number % len(booted.ADDRESSES)]
        return smb.SmbConnection(
            address, "docs", USER, PASSWORD, guid=os.urandom(16), source=self.source(number)
        )


def test_only_a_client_that_never_closes_loses_its_lock_and_it_is_named():
    office = Office()
    with booted.BootedLab(booted.image("4.17"), nodes=3) as lab, ExitStack() as stack:
        n0 = lab.nodes[0]
        init_cluster(lab)
        lab.on_nodes(f"useradd -u 2000 -G users {USER}; touch /run/not-rebooted")
        n0.shell("ctdbctl share add docs /clusterfs/docs")
        n0.shell(f"smbpasswd -s -a {USER}", stdin=f"{PASSWORD}\n" * 2)
        lab.client.shell(
            "\n".join(f"ip address add {office.source(n)}/24 dev eth1" for n in range(CLIENTS + 1))
        )
        pool = stack.enter_context(ThreadPoolExecutor(CLIENTS + len(lab.nodes)))
        stack.callback(office.is_closed.set)
        with lab.client.network():
            server = stack.enter_context(closing(office.connect(CLIENTS)))
            workers = [pool.submit(office.work, number) for number in range(CLIENTS)]
        handle = server.call(smb.create("terminal-server", smb.READ_AND_WRITE, smb.OPEN_IF)).handle
        server.call(smb.lock(handle, 0, 10, smb.LOCK_NOW))
        wait_until("all are connected", lambda: office.count()["connected"] == CLIENTS, timeout_s=180)

        reboots = [
            threading.Thread(target=lab.complete_reboot, args=(node, 1800), daemon=True) for node in lab.nodes
        ]
        for each in reboots:
            each.start()
        said = n0.shell(
            f"ctdbctl cluster upgrade --reboot --clients-limit {DEADLINE_S} --yes 2>&1", timeout_s=1800
        )
        print(said)
        for each in reboots:
            each.join()
        n0.wait_for("ctdb nodestatus all")
        lab.on_nodes("test ! -e /run/not-rebooted")
        office.is_closed.set()
        for worker in workers:
            worker.result()

    count = office.count()
    print(dict(count))
    assert (count["lost a file"], count["two holders"]) == (0, 0)
    assert count["sent over"] >= CLIENTS and count["crossed a reset"] <= count["sent over"] / 100
    before, cut, after = said.partition("cut off at the deadline")
    assert cut and cut not in after
    assert "/terminal-server'" in before and "/terminal-server'" in after.partition("\n")[0]
