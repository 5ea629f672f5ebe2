# SPDX-License-Identifier: GPL-3.0-or-later
"""The shipped NAS at two sites: the branch neither slows the head office, nor works on wrong data."""

from __future__ import annotations

import json
import select
import time
from contextlib import ExitStack, closing, suppress
from statistics import median

import pytest

from benchmarks.site_clients import waits_at_cut
from benchmarks.site_office import BRANCH, BRANCH_NODE, HEAD, HEAD_CLIENT, ROUND_TRIP_MS, office
from ctdbpy.errors import LabError
from ctdbpy.lab.bed import EXPORT
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.nfs import Nfs3Mount, NfsHost
from ctdbpy.lab.waiting import wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

LIMIT_S = 60.0
ACCESS_DENIED = 0xC0000022
EXCLUSIVE = smb.create("plan", smb.READ_AND_WRITE, smb.OPEN_IF, sharing=0)


@pytest.fixture(scope="module")
def smb_office():
    with office(["smb"]) as made:
        yield made


@pytest.fixture
def site(smb_office):
    yield smb_office
    smb_office.mend()
    smb_office.bed.wait_serving()


def median_ms(operation):
    took_ms = []
    for _ in range(11):
        began_s = time.monotonic()
        operation()
        took_ms.append(1000 * (time.monotonic() - began_s))
    return median(took_ms)


def succeeds(operation):
    with suppress(LabError, OSError):
        operation()
        return True
    return False


def answer(site, line, host="n0"):
    return json.loads(site.lab.ctdbctl(host, "--json", *line.split(), timeout_s=LIMIT_S).stdout)


def listed_addresses(site):
    return {each["address"]: each.get("node") for each in answer(site, "ip list")["addresses"]}


@pytest.mark.parametrize("leased", [False, True])
def test_an_open_beside_an_idle_remote_reader_does_not_cross_the_link(site, leased):
    name = f"template-{leased}"
    with closing(site.smb(HEAD[0])) as near, closing(site.smb(BRANCH)) as far:

        def open_and_close():
            near.call(smb.close(near.call(smb.create(name, smb.READ, smb.OPEN_IF)).handle))

        open_and_close()
        far.call(smb.create(name, smb.READ, smb.OPEN, leased=leased))
        assert median_ms(open_and_close) < ROUND_TRIP_MS / 2
        alone = smb.create(name, smb.READ_AND_WRITE, smb.OPEN, sharing=0)
        site.lab.shell(BRANCH_NODE, "kill -KILL $(smbstatus -b | awk -F'[: ]+' '/^2:/ {print $2}')")
        wait_until("the dead reader is known", lambda: succeeds(lambda: near.call(alone)), timeout_s=10)


def test_a_short_cut_costs_no_session_and_a_long_one_resets_the_clients_and_ends_their_smbd(site):
    with closing(site.smb(HEAD[0])) as near, closing(site.smb(BRANCH)) as far:
        handle = far.call(EXCLUSIVE).handle
        pid = site.lab.shell(BRANCH_NODE, "smbstatus -L | awk -F'[: ]+' '/ plan / {print $2}'").strip()
        for _ in range(3):
            site.interrupt(1.0)
            time.sleep(3.0)
            far.call(smb.write(handle, 0, b"still mine"))
        near.call(EXCLUSIVE, expected=smb.SHARING_VIOLATION)

        site.cut()
        wait_until(
            "the head office has the file", lambda: succeeds(lambda: near.call(EXCLUSIVE)), timeout_s=60
        )
        assert select.select([far], [], [], 1.0)[0], "the branch's client was not reset"
        site.lab.wait_for(BRANCH_NODE, f"! grep -s '^State:.[RSDT]' /proc/{int(pid)}/status", timeout_s=10)


def test_a_branch_that_returns_serves_no_right_that_was_revoked_meanwhile(site):
    bed = site.bed
    bed.add_users("bob")
    bed.ctl("group add sales")
    bed.ctl("user set bob --add-group sales")
    site.lab.shell(
        "n0",
        "cd /cluster/share; mkdir sales; touch sales/pay; "
        "setfacl -Rb sales; chgrp -R sales sales; chmod -R 770 sales",
    )
    pay = smb.create("sales\\pay", smb.READ_AND_WRITE, smb.OPEN)
    with closing(site.smb(BRANCH, "bob")) as before:
        before.call(smb.close(before.call(pay).handle))
    site.cut()
    site.lab.wait_for("n0", "ctdbctl status | grep -q node_disconnected", timeout_s=LIMIT_S)
    bed.ctl("user set bob --remove-group sales")
    site.mend()
    sessions = []

    def connect():
        sessions.append(site.smb(BRANCH, "bob", connect_timeout_s=0.1))

    wait_until("the branch serves", lambda: succeeds(connect), timeout_s=LIMIT_S, pause_s=0.05)
    with closing(sessions[0]) as first:
        first.call(pay, expected=ACCESS_DENIED)


def test_commands_name_the_address_of_the_branch_also_during_a_cut(site):
    assert listed_addresses(site)[BRANCH] == 2
    assert answer(site, f"why {BRANCH}")["node"] == 2
    assert "3 public addresses" in site.bed.ctl("status")
    with closing(site.smb(BRANCH)):
        assert 2 in [each["node"] for each in answer(site, "clients")["clients"]]

    site.cut()
    for host, why in (("n0", "not reachable"), (BRANCH_NODE, "suspended")):
        unserved = f"{BRANCH} is served by no node: node 2 (n2) is {why}"
        site.lab.wait_for(host, f"ctdbctl status | tee /dev/stderr | grep '{unserved}'", timeout_s=LIMIT_S)
        assert answer(site, "status", host)["unserved_addresses"] == [BRANCH]
    assert listed_addresses(site)[BRANCH] is None
    assert "is not reachable" in answer(site, f"why {BRANCH}")["hindrances"]
    assert "node 2" in " ".join(answer(site, "clients")["warnings"])


def test_nfs_at_the_head_office_waits_for_the_branch_neither_at_a_cut_nor_after_a_promotion():
    with office(["nfs"]) as site, ExitStack() as hosts:
        waits_s = waits_at_cut(site, hosts)
        # A new client has to be recorded, and the branch may have that database's lock until it is lost.
        assert waits_s["known s"] < 15 and waits_s["new s"] < 30, waits_s
        site.mend()
        site.settle()
        site.promote_and_return()
        with NfsHost(site.lab, HEAD_CLIENT) as host:
            mount = Nfs3Mount(host, HEAD[0], EXPORT)
            file = mount.open("locked")

            def lock_and_unlock():
                assert mount.lock(file)
                mount.unlock(file)

            assert median_ms(lock_and_unlock) < ROUND_TRIP_MS
            assert "grace period" not in site.bed.ctl("status")
            assert mount.lock(file)
        # That client has vanished, so the next server waits for it.
        for node in ("n0", "n1"):
            site.bed.kill_nfs_server(node)
        site.lab.wait_for("n0", "ctdbctl status | grep 'NFS is in a grace period'", timeout_s=LIMIT_S)
