# SPDX-License-Identifier: GPL-3.0-or-later
"""What commands say of LUNs, receivers, changes and contested files, on nodes that did not cause it."""

from __future__ import annotations

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD, USER
from tests.cluster.webhooks import webhook

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

TARGET, LIMIT_S = "iqn.2026-11.test.lab:disks", 90


@pytest.fixture(scope="module")
def bed():
    with Bed(3, [], packages=["apprise"]) as bed:
        bed.add_users(USER)
        bed.ctl("share add sales /cluster/sales")
        yield bed


def answer(bed, line, host="n0"):
    return json.loads(bed.ctl(f"--json {line}", host, check=False))


def open_file(client):
    return client.call(smb.create("hot.db", smb.READ_AND_WRITE, smb.OPEN_IF, sharing=smb.SHARE_ALL)).handle


def test_a_missing_file_is_a_problem_of_its_lun_and_of_iscsi_alone(bed):
    def problems():
        return [each["problem"] for each in answer(bed, "lun list", "n1")["luns"]]

    bed.lab.shell("n0", "install -d -m 700 /cluster/disks; truncate -s 32M /cluster/disks/old")
    bed.ctl(
        f"lun add {TARGET} /cluster/disks/old --size 1G --address {bed.addresses[0]} --initiator 10.78.0.99"
    )
    bed.ctl(f"lun add {TARGET} /cluster/disks/new --size 1M")
    assert [each["size_bytes"] for each in answer(bed, "lun list")["luns"]] == [32 << 20, 1 << 20]
    assert problems() == [None, None]
    bed.lab.shell("n0", "rm /cluster/disks/new")
    wait_until("the LUN fails", lambda: problems()[1], timeout_s=LIMIT_S, pause_s=2)
    assert problems()[0] is None and "no such file" in bed.ctl("lun list")
    errors = [each for each in answer(bed, "status")["verdict"]["findings"] if each["level"] == "ERROR"]
    assert {(each["subject"], *each["services"]) for each in errors} == {("/cluster/disks/new", "iscsi")}
    bed.ctl(f"lun remove {TARGET} 2 --yes")


def test_a_receivers_state_follows_its_tests_on_all_nodes(bed):
    def states():
        return {answer(bed, "alert list", host)["receivers"][0]["state"] for host in bed.lab.nodes}

    add = f"echo json://{bed.lab.address('c0')}:8080/t0ken | ctdbctl alert add hook --url-file -"
    bed.lab.shell("n0", add)
    assert states() == {"untested"}
    assert "it exists" in bed.lab.shell("n0", f"! {add} --no-replace 2>&1")
    bed.ctl("alert test hook", "n1", check=False)
    assert states() == {"failing"}
    listed = bed.ctl("alert list", "n2")
    assert "hook: node 0" in listed and "t0ken" not in listed
    with webhook(bed):
        bed.ctl("alert test hook", "n2")
        assert states() == {"ok"}
    bed.ctl("alert remove hook --yes")


def test_durable_handles_go_off_without_a_change_by_hand(bed):
    assert "durable handles" in bed.ctl("share continuous sales --durable", check=False)
    bed.ctl("share set sales --option 'durable handles=yes'")
    bed.ctl("share continuous sales --durable --yes")
    assert "durable" in bed.ctl("share list", "n1")
    bed.ctl("share continuous sales --off")
    assert "durable" not in bed.ctl("share list", "n1")
    bed.ctl("share set sales --comment 'still managed'")


def test_a_third_node_knows_of_a_contested_file_its_close_and_a_move(bed):
    holders = bed.holders()
    stop = threading.Event()

    def contend():
        while not stop.wait(0.01):
            for client in clients:
                client.call(smb.close(open_file(client)))

    with ExitStack() as stack:
        with bed.lab.network("c0"):
            clients = [
                stack.enter_context(closing(smb.SmbConnection(holders[host][0], "sales", USER, PASSWORD)))
                for host in ("n1", "n2")
            ]
        open_file(clients[0])
        with ThreadPoolExecutor(1) as pool:
            work = pool.submit(contend)
            try:
                wait_until("n0 names it", lambda: "/hot.db" in bed.ctl("top --count 1"), timeout_s=LIMIT_S)
            finally:
                stop.set()
            work.result()
        bed.ctl("close /cluster/sales/hot.db --yes", "n1")
    bed.ctl(f"ip move {holders['n1'][0]} n2", "n1")
    bed.ctl("api grant viewer --token --role view -o /run/viewer", "n1")

    for words in ("file hot.db closed", f"address {holders['n1'][0]} moved", "login viewer added"):
        wait_until(
            words, lambda w=words: answer(bed, f"events --changes --text '{w}'")["total"] == 1, timeout_s=20
        )
    newest = answer(bed, "events --changes --last 2")
    assert len(newest["events"]) == 2 < newest["total"]
    print(bed.ctl("events --changes --last 4"))
