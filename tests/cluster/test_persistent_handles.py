# SPDX-License-Identifier: GPL-3.0-or-later
"""Open files and their locks survive the loss of a node, with Samba's persistent handles."""

from __future__ import annotations

from contextlib import closing
from functools import partial

import pytest

from ctdbpy.lab.clients import smb
from ctdbpy.lab.logins import allow_logins
from ctdbpy.lab.stack import Stack, StackSpec
from ctdbpy.services.smb.conf_files import DEFAULTS_FILE
from tests.cluster.sambas import NEWEST, OLDEST
from tests.cluster.transparent import (
    Bystander,
    address_of,
    assert_locked_and_close,
    client_of,
    nas,
    open_locked,
    reclaim,
)

# The first run downloads a Debian, and builds the package for it.
pytestmark = pytest.mark.timeout(2400)

DURABILITY = "persistent handles durability"


# -- faults: each yields while the holder's node is away, and then brings it back ----------------


def power_loss(stack, host, _holder, _handles):
    stack.lab.power_off(host)
    yield
    stack.boot(host)


def freeze(stack, host, _holder, _handles):
    stack.lab.freeze(host)
    yield
    stack.lab.thaw(host)
    _wait_for_mount(stack, host)


def cut_link(stack, host, _holder, _handles):
    stack.lab.cut(host, "private", manner="silent")
    yield
    stack.lab.mend(host)
    _wait_for_mount(stack, host)


def drain(stack, host, _holder, _handles):
    stack.lab.shell(host, "ctdbctl node drain --yes")
    yield
    stack.lab.shell(host, "ctdbctl node resume")


def loss_during_a_push(stack, host, holder, handles):
    """smbd has a queue of locks to work on, and each takes several pushes."""
    for handle in handles:
        holder.connection.send(smb.lock(handle.file_id, 100, 1, smb.LOCK_NOW))
    list(holder.connection.receive())
    yield from power_loss(stack, host, holder, handles)


def two_losses(stack, host, holder, handles):
    """The holder stays away. In the end no node that got its pushes is left but the bystander's."""
    for lost in (host, _next(stack, host)):
        stack.lab.power_off(lost)
        stack.lab.wait_for(_next(stack, host, 2), "ctdb status | grep Size:2 && ctdb ipreallocate")
        stack.boot(lost)
        stack.wait_serving()
    yield


def _wait_for_mount(stack, host):
    """A node that CephFS has evicted mounts again by itself."""
    stack.lab.wait_for(host, "ctdb status | grep Size:3; touch /cluster/share; ctdb nodestatus all")


def _next(stack, host, steps=1):
    return stack.lab.nodes[(stack.lab.nodes.index(host) + steps) % 3]


def survive(stack, host, fault, count):
    with client_of(stack, host) as holder:
        handles = open_locked(holder, count)
        assert all(handle.is_persistent for handle in handles)
        with closing(Bystander(stack, _next(stack, host, 2), handles)) as bystander:
            for _ in fault(stack, host, holder, handles):
                holder.wait_for_reset()
                bystander.try_each_file()
                # The node's return moves public addresses again. This one stays.
                holder.address = stack.lab.address(_next(stack, host))
                reclaim(holder, handles)
            stack.wait_serving()
            bystander.try_each_file()
        assert_locked_and_close(holder, handles)


# -- tests ---------------------------------------------------------------------------------------


@pytest.mark.release
def test_after_one_command_open_files_survive_a_power_loss_and_closed_ones_stay_closed():
    with nas(continuous=False, smb_options={"include": str(DEFAULTS_FILE)}) as stack:
        for host in stack.lab.nodes:
            stack.lab.shell(host, "ctdbctl share continuous SHARE --this-node --yes")
        stack.wait_serving()
        assert "50.samba" not in stack.lab.shell("n0", "ctdbctl config check 2>&1 || true")
        with client_of(stack, "n0") as holder, client_of(stack, "n1") as other:
            closed, *handles = open_locked(holder, 10)
            assert_locked_and_close(holder, [closed])
            with closing(Bystander(stack, "n2", handles)) as bystander:
                bystander.try_each_file()
                stack.lab.power_off("n0")
                reclaim(holder, handles)
            other.close_file(other.open(closed.name, sharing=0))
            assert_locked_and_close(holder, handles)
        keys = "tdbdump /var/lib/ctdb/persistent/smbXsrv_open_global_persistent.tdb.1 | grep ^key"
        assert "__db_sequence_number__" in (left := stack.lab.shell("n1", keys)) and left.count("\n") == 1


@pytest.mark.long
@pytest.mark.parametrize("durability", ["full_outage", "partial_outage"])
@pytest.mark.parametrize("fs", ["shared", "cephfs"])
def test_all_handles_survive_each_fault(fs, durability):
    with nas(fs=fs, smb_options={DURABILITY: durability}, storage_driver=True) as stack:
        for number, fault in enumerate((power_loss, freeze, cut_link, drain, loss_during_a_push, two_losses)):
            print(fault.__name__, flush=True)
            survive(stack, stack.lab.nodes[number % 3], fault, 100)


@pytest.mark.long
def test_a_handle_that_was_reclaimed_before_loses_no_acknowledged_write():
    blocks, block = 50, b"x" * 4096
    with nas(fs="cephfs", storage_driver=True) as stack, client_of(stack, "n2") as holder:
        handle = holder.open("disk")
        stack.lab.shell("n2", f"ss -K src {address_of(stack, 'n2')} sport = 445")
        reclaim(holder, [handle])
        for number in range(blocks):
            holder.connection.call(smb.write(handle.file_id, number * len(block), block))
        stack.lab.power_off("n2")
        assert stack.lab.shell("n0", "cat /cluster/share/disk", timeout_s=120) == (block * blocks).decode()


@pytest.mark.long
def test_status_names_shares_that_do_not_sync_and_turning_them_off_restores_their_settings():
    options = {"registry shares": "yes", "sync always": "no"}
    with Stack(StackSpec(1, NEWEST), "ctdbpy", continuous=True, smb_options=options) as stack:
        run = partial(stack.lab.shell, "n0")

        def settings(share):
            show = f"testparm -s --section-name {share} --parameter-name"
            return run(f"{show} 'strict sync' 2>/dev/null; {show} 'sync always' 2>/dev/null").split()

        run("net conf addshare machines /cluster/share; net conf setparm machines 'strict sync' no")
        for share, before in (("share", ["Yes", "No"]), ("machines", ["No", "No"])):
            warning = f"ctdbctl status | tr -s ' \\n' ' ' | grep \"'{share}' can lose acknowledged writes\""
            stack.lab.wait_for("n0", warning)
            assert f"'{share}' needs" in run("ctdbctl config check 2>&1 || true")
            for _ in range(2):
                run(f"ctdbctl share continuous {share} --yes")
                assert settings(share) == ["Yes", "Yes"]
            stack.lab.wait_for("n0", f"! {warning}")
            run(f"ctdbctl share continuous {share} --off")
            assert settings(share) == before
        section = run("net conf showshare machines")
        assert "sync always" not in section and "previous" not in section


@pytest.mark.long
def test_handles_survive_the_loss_of_all_nodes():
    with nas() as stack, client_of(stack, "n0") as holder:
        handles = open_locked(holder, 100)
        for step in (stack.lab.power_off, stack.boot):
            for host in stack.lab.nodes:
                step(host)
        stack.wait_serving()
        holder.connection.send(smb.flush(handles[0].file_id))  # No node knows this connection any more.
        reclaim(holder, handles)
        assert_locked_and_close(holder, handles)


@pytest.mark.long
@pytest.mark.parametrize("samba", [OLDEST, NEWEST])
def test_the_command_sets_up_a_registry_share_on_all_nodes_and_it_survives_a_drain(samba, tmp_path):
    options = {"registry shares": "yes"}
    with nas(
        samba, continuous=False, smb_options=options, packages=["openssh-server", "openssh-client"]
    ) as stack:
        allow_logins(stack.lab, tmp_path)
        stack.lab.shell("n0", "net conf addshare machines /cluster/share writeable=y")
        said = stack.lab.shell("n0", "ctdbctl share continuous machines --yes")
        assert ("continuously available" if samba == NEWEST else "durable handles") in said
        stack.share = "machines"
        stack.wait_serving()
        with client_of(stack, "n1") as holder:
            handles = open_locked(holder, 10)
            assert handles[0].is_persistent == (samba == NEWEST)
            stack.lab.shell("n1", "ctdbctl node drain --yes")
            reclaim(holder, handles)
            assert_locked_and_close(holder, handles)


# -- faults of Samba 4.25.4, which docs/troubleshooting/known-issues.md lists -----------------------------


@pytest.fixture(scope="module")
def outcomes():
    """The NT status of a request after a break, and of three after a power loss."""
    with nas() as stack, client_of(stack, "n0") as holder, client_of(stack, "n1") as insider:
        shared, replayed, linux = (holder.open(name) for name in ("shared", "replayed", "linux"))
        holder.lock(shared)
        holder.connection.call(smb.lock(replayed.file_id, 0, 1, smb.LOCK_NOW, sequence=0x11))
        inside = insider.open("shared")
        unnoticed = _reconnect_beside_the_old_connection(stack)
        stack.lab.power_off("n0")
        reclaim(holder, [replayed])
        replay = smb.lock(replayed.file_id, 0, 1, smb.LOCK_NOW, sequence=0x11)
        return {
            "unnoticed": unnoticed,
            "theft": _status(lambda: insider.lock(inside)),
            "replay": _status(lambda: holder.connection.call(replay, is_replay=True)),
            "linux": _status(lambda: holder.reclaim(linux, {b"QFid": b""})),
        }


def _reconnect_beside_the_old_connection(stack):
    with client_of(stack, "n2") as client:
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
