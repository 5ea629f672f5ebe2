# SPDX-License-Identifier: GPL-3.0-or-later
"""Open files and their locks survive the loss of a node, with Samba's persistent handles."""

from __future__ import annotations

from contextlib import closing
from functools import partial

import pytest

from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.stack import StackSpec
from ctdbpy.nas.hosts.continuous import GLOBAL_SETTINGS
from ctdbpy.servers.smb.smb_conf import CONTINUOUS_SHARE
from tests.cluster.sambas import NEWEST, OLDEST
from tests.cluster.transparent import (
    Bystander,
    address_of,
    assert_locked_and_close,
    client_of,
    make_continuous,
    open_locked,
    reclaim,
    smb_bed,
)

# The first run downloads a Debian, and builds the package for it.
pytestmark = pytest.mark.timeout(2400)

DURABILITY = "persistent handles durability"


# -- faults: each yields while the holder's node is away, and then brings it back ----------------


def power_loss(bed, host, _holder, _handles):
    bed.lab.power_off(host)
    yield
    bed.boot(host)


def freeze(bed, host, _holder, _handles):
    bed.lab.freeze(host)
    yield
    bed.lab.thaw(host)
    _wait_for_mount(bed, host)


def cut_link(bed, host, _holder, _handles):
    bed.lab.cut(host, "private", manner="silent")
    yield
    bed.lab.mend(host)
    _wait_for_mount(bed, host)


def drain(bed, host, _holder, _handles):
    bed.lab.shell(host, "ctdbctl node drain --yes")
    yield
    bed.lab.shell(host, "ctdbctl node resume")


def loss_during_a_push(bed, host, holder, handles):
    """smbd has a queue of locks to work on, and each takes several pushes."""
    for handle in handles:
        holder.connection.send(smb.lock(handle.file_id, 100, 1, smb.LOCK_NOW))
    list(holder.connection.receive())
    yield from power_loss(bed, host, holder, handles)


def two_losses(bed, host, holder, handles):
    """The holder stays away. In the end no node that got its pushes is left but the bystander's."""
    for lost in (host, _next(bed, host)):
        bed.lab.power_off(lost)
        bed.lab.wait_for(_next(bed, host, 2), "ctdb status | grep Size:2 && ctdb ipreallocate")
        bed.boot(lost)
        bed.wait_serving()
    yield


def _wait_for_mount(bed, host):
    """A node that CephFS has evicted mounts again by itself."""
    bed.lab.wait_for(host, "ctdb status | grep Size:3; touch /cluster/share; ctdb nodestatus all")


def _next(bed, host, steps=1):
    return bed.lab.nodes[(bed.lab.nodes.index(host) + steps) % 3]


def survive(bed, host, fault, count):
    with client_of(bed, host) as holder:
        handles = open_locked(holder, count)
        assert all(handle.is_persistent for handle in handles)
        with closing(Bystander(bed, _next(bed, host, 2), handles)) as bystander:
            for _ in fault(bed, host, holder, handles):
                holder.wait_for_reset()
                bystander.try_each_file()
                # The node's return moves public addresses again. This one stays.
                holder.address = bed.lab.address(_next(bed, host))
                reclaim(holder, handles)
            bed.wait_serving()
            bystander.try_each_file()
        assert_locked_and_close(holder, handles)


# -- tests ---------------------------------------------------------------------------------------


@pytest.mark.long
def test_after_one_command_open_files_survive_a_power_loss_and_closed_ones_stay_closed():
    with smb_bed() as bed:
        assert "50.samba" not in bed.lab.shell("n0", "ctdbctl config check 2>&1 || true")
        with client_of(bed, "n0") as holder, client_of(bed, "n1") as other:
            closed, *handles = open_locked(holder, 10)
            assert_locked_and_close(holder, [closed])
            with closing(Bystander(bed, "n2", handles)) as bystander:
                bystander.try_each_file()
                bed.lab.power_off("n0")
                reclaim(holder, handles)
            other.close_file(other.open(closed.name, sharing=0))
            assert_locked_and_close(holder, handles)
        keys = "tdbdump /var/lib/ctdb/persistent/smbXsrv_open_global_persistent.tdb.1 | grep ^key"
        assert "__db_sequence_number__" in (left := bed.lab.shell("n1", keys)) and left.count("\n") == 1


@pytest.mark.long
@pytest.mark.parametrize("durability", ["full_outage", "partial_outage"])
@pytest.mark.parametrize("fs", ["shared", "cephfs"])
def test_all_handles_survive_each_fault(fs, durability):
    with smb_bed(fs=fs, continuous=False) as bed:
        bed.lab.shell("n0", f"net conf setparm global '{DURABILITY}' {durability}")
        make_continuous(bed)
        for number, fault in enumerate((power_loss, freeze, cut_link, drain, loss_during_a_push, two_losses)):
            print(fault.__name__, flush=True)
            survive(bed, bed.lab.nodes[number % 3], fault, 100)


@pytest.mark.long
def test_a_handle_that_was_reclaimed_before_loses_no_acknowledged_write():
    blocks, block = 50, b"x" * 4096
    with smb_bed(fs="cephfs") as bed, client_of(bed, "n2") as holder:
        handle = holder.open("disk")
        bed.lab.shell("n2", f"ss -K src {address_of(bed, 'n2')} sport = 445")
        reclaim(holder, [handle])
        for number in range(blocks):
            holder.connection.call(smb.write(handle.file_id, number * len(block), block))
        bed.lab.power_off("n2")
        assert bed.lab.shell("n0", "cat /cluster/share/disk", timeout_s=120) == (block * blocks).decode()


@pytest.mark.long
def test_status_names_shares_that_do_not_sync_and_turning_them_off_restores_their_settings():
    by_hand = {**GLOBAL_SETTINGS, **CONTINUOUS_SHARE, "sync always": "no"}
    lines = "".join(f"{name} = {value}\n" for name, value in by_hand.items())
    with Bed(StackSpec(1, NEWEST), []) as bed:
        run = partial(bed.lab.shell, "n0")
        run("mkdir /cluster/share")
        bed.lab.path("n0", "/etc/samba/smb.conf").write_text(
            f"[global]\n{lines}[share]\npath = /cluster/share\nread only = no\n"
        )
        bed.ctl("script enable 47.samba-dcerpcd")
        bed.ctl("share setup")

        def settings(share):
            show = f"testparm -s --section-name {share} --parameter-name"
            return run(f"{show} 'strict sync' 2>/dev/null; {show} 'sync always' 2>/dev/null").split()

        run("net conf addshare machines /cluster/share; net conf setparm machines 'strict sync' no")
        for share, before in (("share", ["Yes", "No"]), ("machines", ["No", "No"])):
            warning = f"ctdbctl status | tr -s ' \\n' ' ' | grep \"'{share}' can lose acknowledged writes\""
            bed.lab.wait_for("n0", warning)
            assert f"'{share}' needs" in run("ctdbctl config check 2>&1 || true")
            for _ in range(2):
                run(f"ctdbctl share continuous {share} --yes")
                assert settings(share) == ["Yes", "Yes"]
            bed.lab.wait_for("n0", f"! {warning}")
            run(f"ctdbctl share continuous {share} --off")
            assert settings(share) == before
        section = run("net conf showshare machines")
        assert "sync always" not in section and "previous" not in section


@pytest.mark.long
def test_handles_survive_the_loss_of_all_nodes():
    with smb_bed() as bed, client_of(bed, "n0") as holder:
        handles = open_locked(holder, 100)
        for step in (bed.lab.power_off, bed.boot):
            for host in bed.lab.nodes:
                step(host)
        bed.wait_serving()
        holder.connection.send(smb.flush(handles[0].file_id))  # No node knows this connection any more.
        reclaim(holder, handles)
        assert_locked_and_close(holder, handles)


@pytest.mark.long
@pytest.mark.parametrize("samba", [OLDEST, NEWEST])
def test_the_command_sets_up_a_registry_share_on_all_nodes_and_it_survives_a_drain(samba):
    with smb_bed(samba, continuous=False) as bed:
        bed.lab.shell(
            "n0", "mkdir -m 777 /cluster/machines; net conf addshare machines /cluster/machines writeable=y"
        )
        bed.share = "machines"
        said = make_continuous(bed)
        assert ("continuously available" if samba == NEWEST else "durable handles") in said
        with client_of(bed, "n1") as holder:
            handles = open_locked(holder, 10)
            assert handles[0].is_persistent == (samba == NEWEST)
            said = bed.lab.shell("n1", "ctdbctl node drain --yes --clients-limit 15 2>&1")
            assert ("cut off at the deadline" in said) == (samba == OLDEST), (
                "only persistent ones hold nothing up"
            )
            reclaim(holder, handles)
            assert_locked_and_close(holder, handles)


# -- faults of Samba 4.25.4, which docs/troubleshooting/known-issues.md lists -----------------------------


@pytest.fixture(scope="module")
def outcomes():
    """The NT status of a request after a break, and of three after a power loss."""
    with smb_bed() as bed, client_of(bed, "n0") as holder, client_of(bed, "n1") as insider:
        shared, replayed, linux = (holder.open(name) for name in ("shared", "replayed", "linux"))
        holder.lock(shared)
        holder.connection.call(smb.lock(replayed.file_id, 0, 1, smb.LOCK_NOW, sequence=0x11))
        inside = insider.open("shared")
        unnoticed = _reconnect_beside_the_old_connection(bed)
        bed.lab.power_off("n0")
        reclaim(holder, [replayed])
        replay = smb.lock(replayed.file_id, 0, 1, smb.LOCK_NOW, sequence=0x11)
        return {
            "unnoticed": unnoticed,
            "theft": _status(lambda: insider.lock(inside)),
            "replay": _status(lambda: holder.connection.call(replay, is_replay=True)),
            "linux": _status(lambda: holder.reclaim(linux, {b"QFid": b""})),
        }


def _reconnect_beside_the_old_connection(bed):
    with client_of(bed, "n2") as client:
        handle = client.open("unnoticed")
        with closing(client.abandon()):
            return _status(lambda: client.reclaim(handle))


def _status(request):
    try:
        request()
    except smb.SmbError as refusal:
        return refusal.status
    return smb.OK


@pytest.mark.long
@pytest.mark.xfail(raises=AssertionError, strict=True, reason="a fault of Samba")
class TestSamba:
    def test_a_client_that_has_the_file_open_cannot_steal_a_lock(self, outcomes):
        assert outcomes["theft"] != smb.OK

    def test_a_replayed_lock_succeeds(self, outcomes):
        assert outcomes["replay"] == smb.OK

    def test_a_reconnect_with_the_contexts_of_linux_succeeds(self, outcomes):
        assert outcomes["linux"] == smb.OK

    def test_a_reconnect_succeeds_while_the_server_still_has_the_old_connection(self, outcomes):
        assert outcomes["unnoticed"] == smb.OK
