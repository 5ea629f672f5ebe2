# SPDX-License-Identifier: GPL-3.0-or-later
"""What `ctdbctl` does and says in planned moves and drains, with real SMB clients."""

from __future__ import annotations

import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.handles import HandleClient
from ctdbpy.lab.services import PASSWORD, USER
from tests.cluster.smb_holders import held, replaced_smbstatus
from tests.cluster.transparent import address_of

pytestmark = pytest.mark.timeout(900)

TIMEOUT_S = 90


@pytest.fixture(scope="module")
def bed():
    with Bed(3, ["smb"]) as bed:
        yield bed


@pytest.fixture
def address(bed):
    """The address of n2. Commands run on n0."""
    bed.wait_balanced()
    with bed.lab.network("c0"):
        yield address_of(bed, "n2")
    bed.ctl("node resume n2")
    bed.ctl("ip distribute")


@pytest.fixture
def holder(bed, address):
    """A client at that address that has locked the file `held`."""
    with closing(HandleClient(address, bed.share)) as client:
        client.handle = client.open("held")
        client.lock(client.handle)
        yield client


def state(bed, pnn=2):
    return json.loads(bed.ctl("--json node list"))["nodes"][pnn]["state"]


def wait_for_state(bed, wanted):
    wait_until(f"n2 is {wanted}", lambda: state(bed) == wanted, timeout_s=TIMEOUT_S, pause_s=0.5)


def assert_still_locked(client):
    client.lock(client.handle, smb.UNLOCK)
    client.lock(client.handle)


@pytest.mark.release
def test_a_move_keeps_a_lock_and_with_now_names_it_first(bed, address, holder):
    said = bed.ctl(f"ip move {address} n1", check=False)
    assert "1 SMB client stays on node 2" in said and "WARNING" not in said
    assert_still_locked(holder)
    assert held(bed.ctl(f"--json ip holders {address}")) == {"held": ["lock", "writer", "cached locks"]}
    assert bed.ctl("status --check").startswith("OK") and "[clients_forwarded]" in bed.ctl("status")
    assert "[clients_forwarded]" in bed.ctl("why n2") and "forwarded to node 2" in bed.ctl(f"why {address}")
    assert f"{address} (forwarded)" in bed.ctl("clients")
    assert address not in bed.ctl("config check", "n2", check=False).replace(f"of {address}, whose", "")
    said = bed.lab.shell("n0", f"ctdbctl ip move --now {address} n0 2>&1")
    assert said.index(f"'/cluster/share/held' of {USER}") < said.index("is on node 0") and "stays" not in said
    holder.wait_for_reset()


@pytest.mark.release
def test_a_failback_keeps_a_lock_until_distribute_is_asked_to_cut(bed, address):
    bed.ctl("node disable n2 --yes")
    with closing(HandleClient(address, bed.share)) as client:
        client.handle = client.open("held")
        client.lock(client.handle)
        bed.ctl("node enable n2")
        assert "1 SMB client stays" in bed.ctl("ip distribute") and bed.host_of(address) == "n2"
        assert_still_locked(client)
        said = bed.lab.shell("n0", "ctdbctl ip distribute --now 2>&1")
        assert said.index("/cluster/share/held") < said.index("are distributed") and "stays" not in said
        client.wait_for_reset()


@pytest.mark.release
def test_a_drain_waits_for_a_file_but_not_for_a_folder(bed, address, holder):
    holder.connection.call(smb.create("", smb.READ, smb.OPEN, options=smb.DIRECTORY))
    assert "/cluster/share/held" in bed.ctl("node drain n2", check=False)
    with ThreadPoolExecutor() as pool:
        drain = pool.submit(bed.lab.shell, "n0", "ctdbctl node drain n2 --yes 2>&1", timeout_s=200)
        wait_for_state(bed, "DISABLED")
        time.sleep(8)
        assert "[drain_waits]" in bed.ctl("status")
        assert_still_locked(holder)
        holder.close_file(holder.handle)
        said = drain.result(30)
    assert "it waits for '/cluster/share/held'" in said and "breaks" not in said
    assert state(bed) == "STOPPED"


@pytest.mark.release
def test_at_its_deadline_a_drain_gives_up_or_cuts_and_names_the_holders(bed, address, holder):
    said = bed.ctl("node drain n2 --yes --clients-limit 3 --give-up", check=False)
    assert "has given up" in said and "'/cluster/share/held'" in said
    assert state(bed) == "OK" and "maintenance" not in bed.ctl("status")
    assert_still_locked(holder)
    answer = bed.ctl("--json node drain n2 --yes --clients-limit 2")
    assert list(held(answer)) == ["held"] and "cut off at the deadline" in json.loads(answer)["warning"]
    holder.wait_for_reset()


@pytest.mark.release
def test_a_drain_waits_for_the_files_of_the_nodes_own_address_and_then_ends_its_clients(bed, address):
    with ExitStack() as stack:
        busy, idle = (
            stack.enter_context(closing(HandleClient(bed.lab.address("n2"), bed.share))) for _ in "12"
        )
        busy.open("own", sharing=0)
        assert list(held(bed.ctl("--json node drain n2 --yes --clients-limit 5"))) == ["own"]
        busy.wait_for_reset()
        idle.wait_for_reset()
        stack.enter_context(closing(HandleClient(address, bed.share))).open("own")


@pytest.mark.long
def test_the_terms_of_a_drain_outlast_its_command_and_a_second_drain_changes_them(bed, address, holder):
    def interrupt(options):
        bed.lab.shell("n0", f"timeout -s INT 8 ctdbctl node drain n2 --yes {options} || true")
        assert state(bed) == "DISABLED"

    interrupt("--clients-limit 30 --give-up")
    wait_for_state(bed, "OK")
    assert_still_locked(holder)
    bed.wait_balanced()

    interrupt("--clients-limit 8h")
    bed.lab.wait_for("n2", "pgrep -f 'ctdbpy job drai[n]'", timeout_s=TIMEOUT_S)
    assert_still_locked(holder)
    bed.ctl("node drain n2 --yes --clients-limit 1")
    holder.wait_for_reset()
    wait_for_state(bed, "STOPPED")
    bed.lab.wait_for("n2", "! pgrep -f 'ctdbpy job drai[n]'", timeout_s=TIMEOUT_S)
    assert "job_failed" not in bed.ctl("status")


@pytest.mark.long
def test_without_connection_draining_moves_cut_and_say_why(bed, address, holder):
    bed.ctl("tunable set ConnectionDraining 0", "n2")
    try:
        assert "nothing was changed" in bed.ctl("node drain n2 --yes --give-up", check=False)
        assert_still_locked(holder)
        answer = bed.ctl("--json node drain n2 --yes")
        assert list(held(answer)) == ["held"] and "ConnectionDraining is 0" in json.loads(answer)["warning"]
    finally:
        bed.ctl("tunable set ConnectionDraining 1", "n2")


@pytest.mark.long
def test_a_drain_with_1500_connections_asks_samba_a_few_times(bed, address):
    counting = 'echo "$*" >>/run/smbstatus.runs; exec /var/tmp/smbstatus "$@"'
    with ExitStack() as stack:
        for _ in range(1500):
            stack.enter_context(closing(smb.SmbConnection(address, bed.share, USER, PASSWORD)))
        stack.enter_context(replaced_smbstatus(bed, "n2", counting))
        began_s = time.monotonic()
        answer = json.loads(bed.ctl("--json node drain n2 --yes"))
        runs = bed.lab.shell("n2", "cat /run/smbstatus.runs").splitlines()
    print(f"the drain took {time.monotonic() - began_s:.1f} s, and {len(runs)} runs of smbstatus: {runs}")
    assert "warning" not in answer and len(runs) <= 15
