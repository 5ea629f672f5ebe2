# SPDX-License-Identifier: GPL-3.0-or-later
"""The gate's tests of the NAS as it is shipped. They share one, because it takes a minute to build."""

from __future__ import annotations

import re
import sys

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import CLIENT_NETWORK, EXPORT, INITIATOR, LUN_FILE, TARGET, Bed
from ctdbpy.lab.clients.nfs import MOUNTS, NfsHost
from ctdbpy.lab.clients.nfs.lockers import Lockers
from ctdbpy.lab.services import PASSWORD
from tests.cluster.handover import check, logged, other_than

pytestmark = pytest.mark.timeout(1800)
LIMIT_S = 120
UNUSED = "10.78.0.210"


@pytest.fixture(scope="module")
def bed():
    with Bed(3) as built:
        yield built


def test_a_share_an_export_and_a_lun_serve_with_the_shipped_settings(bed):
    first, second = bed.addresses[:2]
    options = f"-s /dev/null -U {bed.user}%{PASSWORD} -c"
    bed.lab.shell("c0", f"echo by SMB | smbclient //{first}/{bed.share} {options} 'put - file'")
    assert "by SMB" in bed.lab.shell("c0", f"smbclient //{second}/{bed.share} {options} 'get file -'")
    with NfsHost(bed.lab) as host:
        writer, reader = MOUNTS[4](host, first, EXPORT), MOUNTS[3](host, second, EXPORT)
        written, read = writer.open("file"), reader.open("file")
        assert reader.size(read) == 0
        writer.write(written, 0, b"by NFS")
        assert reader.size(read) == 6 and reader.read(read) == b"by NFS"
        writer.unmount()
    argv = [sys.executable, "-m", "ctdbpy.lab.clients.initiator", first, TARGET, INITIATOR]
    bed.lab.run("c0", argv, input="login\nwrite 0 1 iSCSI\n", timeout_s=LIMIT_S)
    assert bed.lab.shell("n1", f"head -c 5 {LUN_FILE}") == "iSCSI"


def test_a_share_writes_through_unless_the_administrator_says_no(bed):
    def syncs(share):
        asked = f"testparm -s --section-name {share} --parameter-name 'sync always' 2>/dev/null"
        return bed.lab.shell("n1", asked).strip() == "Yes"

    bed.ctl("share add scratch /cluster/scratch --no-write-through")
    bed.ctl("share set scratch --comment changed")
    assert syncs(bed.share) and not syncs("scratch")
    bed.lab.path("n0", "/run/nas.yaml").write_text(dump := bed.ctl("dump"))
    assert "write through: no" in dump
    assert "nothing to change" in bed.ctl("apply /run/nas.yaml")


def test_only_an_address_with_clients_moves_in_a_grace_period(bed):
    with Lockers(bed) as lockers:
        bed.ctl(f"ip add {UNUSED}/24")
        for pnn in (0, 1):
            bed.ctl(f"ip move {UNUSED} {pnn}")
        assert not logged(bed, "a grace period begins")
        assert not any(bed.on_all_nodes(bed.is_in_grace))
        address = bed.addresses[1]
        bed.ctl(f"ip move {address} {other_than(bed, bed.host_of(address))[1:]}")
        assert all(bed.on_all_nodes(bed.is_in_grace))
        check(lockers)
        assert lockers.mounts["holder", 4, address].reclaims_s
        assert not logged(bed, "have not come")


@pytest.mark.release
def test_grants_on_an_exported_share_leave_the_nodes_own_file_alone_and_say_nothing_of_it(bed):
    bed.ctl("share add both /cluster/both")
    bed.ctl(f"export add /cluster/both '{CLIENT_NETWORK}(rw)' --unsafe-acls")
    with NfsHost(bed.lab) as host:
        mount = MOUNTS[3](host, bed.addresses[0], "/cluster/both")
        bed.lab.wait_for("n0", "test -e /cluster/both/.ctdb-nfs-sentinel", timeout_s=LIMIT_S)
        mount.unmount()
    for command in ("grant both {} --dry-run", "grant both {} --include-closed", "revoke both {}"):
        said = bed.lab.shell("n0", f"ctdbctl share {command.format(bed.user)} 2>&1")
        assert "sentinel" not in said
        assert bed.lab.shell("n0", "stat -c %a /cluster/both/.ctdb-nfs-sentinel") == "600\n"


@pytest.mark.release
def test_an_export_gets_no_default_acl_and_that_of_an_earlier_release_is_named(bed):
    bed.ctl(f"export add /cluster/team {CLIENT_NETWORK}")
    assert bed.lab.shell("n0", "umask 077; touch /cluster/team/a; stat -c %a /cluster/team/a") == "600\n"
    bed.lab.shell("n0", "setfacl -m d:g::rwx /cluster/team")
    bed.ctl("risk check", check=False)
    repair = re.search(r"setfacl -R -k '/cluster/team'", bed.ctl("status", check=False))
    bed.lab.shell("n0", repair[0])
    assert "umask" not in bed.ctl("risk check", check=False)


@pytest.mark.release
def test_routing_rules_that_another_program_removes_are_restored(bed):
    def rules():
        bed.on_all_nodes(lambda host: bed.ctl("script run monitor", host, check=False))
        return bed.on_all_nodes(lambda host: bed.lab.shell(host, "ip rule show pref 9001"))

    before = rules()
    assert any(before) and rules() == before
    bed.on_all_nodes(lambda host: bed.lab.shell(host, "ip rule del pref 9001 || true"))
    wait_until("the rules are back", lambda: rules() == before, timeout_s=LIMIT_S)
    assert logged(bed, "restored the routes for lock traffic")


@pytest.mark.release
def test_the_hand_over_is_restarted_without_an_event(bed):
    with Lockers(bed, [3]) as lockers:
        bed.cluster.tool("n0", "setvar", "MonitorInterval", "600")
        bed.ctl("script run monitor", check=False)
        bed.lab.shell("n0", "kill -KILL $(cat /run/ctdb/nfs-clients.pid)")
        wait_until("it is restarted", lambda: logged(bed, "has ended unexpectedly"), timeout_s=LIMIT_S)
        check(lockers)
