# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl usage`, `share show` and the first lines of `status`, against what real clients do."""

from __future__ import annotations

import json
import time
from contextlib import ExitStack, closing

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import EXPORT, UID, Bed
from ctdbpy.lab.clients.smb import SmbConnection
from ctdbpy.lab.services import PASSWORD

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

MIB = 1 << 20
LIMIT_S = 240
STORE = "/var/lib/ctdb/scripts/lasting/usage.samples"


def ask(bed, line, host="n0"):
    return json.loads(bed.ctl(f"--json {line}", host))


def next_sample(bed):
    """Wait until the full minute after now is there, and return all samples."""
    end = time.strftime("%Y-%m-%dT%H:%M", time.gmtime(time.time() + 60))

    def find():
        found = ask(bed, "usage")
        return found if found["samples"] and found["samples"][-1]["at"] >= end else None

    time.sleep(60 - time.time() % 60)
    wait_until("the nodes have the next sample", find, timeout_s=LIMIT_S, pause_s=1)
    return find()


def connect(bed, cleanup, address, share="share"):
    with bed.lab.network("c0"):
        return cleanup.enter_context(closing(SmbConnection(address, share, bed.user, PASSWORD)))


def test_the_samples_have_the_known_traffic_and_survive_the_loss_of_a_node():
    with Bed(3, ["smb", "nfs"]) as bed, ExitStack() as cleanup:
        first, second, third = bed.addresses
        bed.wait_no_grace()
        bed.lab.shell("c0", f"head -c {30 * MIB} /dev/urandom >/tmp/data")
        before = next_sample(bed)["samples"]
        for address in (first, first, second):
            connect(bed, cleanup, address)
        # Each of these connections ends within seconds.
        smbclient = f"smbclient -s /dev/null -U {bed.user}%{PASSWORD}"
        bed.lab.shell("c0", f"{smbclient} //{first}/share -c 'put /tmp/data a; put /tmp/data b'")
        bed.lab.shell("c0", f"{smbclient} //{second}/share -c 'get a /dev/null'")
        bed.lab.shell("c0", f"nfs-cp /tmp/data 'nfs://{third}{EXPORT}/c?version=3&uid={UID}&gid={UID}'")
        found = next_sample(bed)
        new = found["samples"][len(before) :]
        print(bed.ctl("usage"))
        assert (found["step_s"], found["warnings"]) == (60, [])
        assert sum(60 * each["write_bytes_per_s"] for each in new) == pytest.approx(90 * MIB, rel=0.02)
        assert sum(60 * each["read_bytes_per_s"] for each in new) == pytest.approx(30 * MIB, rel=0.02)
        assert new[-1]["clients"] == 3
        assert {each["read_bytes_per_s"] for each in before} == {0}, "health checks are no clients"
        by_host = {each["name"]: each["clients"] for each in found["nodes"]}
        assert by_host == {bed.host_of(first): 2, bed.host_of(second): 1, bed.host_of(third): 0}
        size_bytes = int(bed.lab.shell("n0", "df -B1 --output=size /cluster").split()[1])
        assert new[-1]["size_bytes"] == size_bytes

        lost = bed.host_of(first)
        other = next(host for host in bed.nodes if host != lost)
        bed.lab.shell(lost, f"sync {STORE}")  # The kernel does that within half a minute.
        bed.lab.power_off(lost)
        (warning,) = ask(bed, "usage", other)["warnings"]
        assert f"node {bed.nodes.index(lost)}" in warning
        bed.boot(lost)
        bed.wait_balanced()
        assert ask(bed, "usage")["samples"][: len(found["samples"])] == found["samples"]


def test_status_and_share_show_name_the_clients_of_all_nodes_also_while_the_storage_hangs():
    with Bed(3, ["smb"], can_stall=True) as bed, ExitStack() as cleanup:
        options = "--option 'max connections=9' --option 'preexec=/bin/true s3cret'"
        bed.ctl(f"share add plans /cluster/plans --allow {bed.user} {options}")
        holder = bed.host_of(bed.addresses[0])
        other = next(host for host in bed.nodes if host != holder)
        connect(bed, cleanup, bed.addresses[0], "plans")
        connect(bed, cleanup, bed.addresses[0])

        shown = ask(bed, "share show PLANS", other)
        assert shown["share"]["options"] == {"max connections": "9", "preexec": "(hidden)"}
        assert [(each["name"], each["user"]) for each in shown["clients"]] == [(holder, bed.user)]
        assert "s3cret" not in bed.ctl("--json share list") + bed.ctl("share show plans")
        assert "preexec = /bin/true s3cret" in bed.ctl("share options plans")
        assert "everybody" in bed.ctl("share show share") and "everybody" in bed.ctl("share list")
        assert "cannot find the share" in bed.refusal("share show plan")

        clients = f"SMB clients: 1 ({bed.lab.address('c0')})"
        text = bed.ctl("status", other)
        assert text.index("/cluster/plans") < text.index(clients) < text.index("NODE")
        assert "public addresses: all are served" in text and "lmasters" not in text
        bed.lab.pause_cluster_directory()
        try:
            text = bed.ctl("status", other)
            assert "plans: cannot reach its directory" in text and clients in text
            assert not ask(bed, "usage")["warnings"]
        finally:
            bed.lab.resume_cluster_directory()
        for host in set(bed.nodes) - {other}:
            bed.lab.power_off(host)
        wait_until(
            "the outage shows", lambda: "ERROR" in bed.ctl("status", other), timeout_s=LIMIT_S, pause_s=1
        )
        text = bed.ctl("status", other)
        print(text)
        assert "/cluster/plans" in text and "all are served" not in text
