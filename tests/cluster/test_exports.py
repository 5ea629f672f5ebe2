# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl export` with both NFS servers, and libnfs as their client."""

from __future__ import annotations

import itertools
import json
from contextlib import ExitStack

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients.nfs import MOUNTS, Caller, NfsHost
from ctdbpy.lab.stack import StackSpec, images
from tests.cluster.ganesha_by_hand import configure_ganesha
from tests.cluster.smb_sessions import run

LIMIT_S = 180
BY_HAND = """NFS_CORE_PARAM { Protocols = 3, 4; MNT_Port = 597; NLM_Port = 599; Rquota_Port = 598; }
NFSv4 { Graceless = true; }
EXPORT_DEFAULTS { Attr_Expiration_Time = 0; }
export { export_id = 1000; Path = /cluster/old; Pseudo = /old; Access_Type = RW; FSAL { Name = VFS; } }"""


@pytest.mark.release
@pytest.mark.timeout(600)
def test_exports_change_on_all_nodes_and_one_that_was_off_catches_up() -> None:
    with Bed(2, []) as bed, ExitStack() as stack:
        stack.callback(lambda: print(run(bed, "n1", "tail", "-n30", "/var/log/ganesha/ganesha.log").stdout))
        lab, names = bed.lab, itertools.count()
        lab.shell("n0", "mkdir -m 777 /cluster/old")
        configure_ganesha(bed, BY_HAND)

        def can_write(host: str, path: str, version: int = 3, uid: int = 4000) -> bool:
            url = f"nfs://{lab.address(host)}{path}/{next(names)}?version={version}&uid={uid}&gid={uid}"
            done = run(bed, "c0", "nfs-cp", "/etc/passwd", url)
            print(url, done.stderr)
            return done.returncode == 0

        said = bed.ctl(
            "--json export add /cluster/a 10.78.0.0/24 fd00::/64 fd01::1 '*.lab.test' localhost --owner 4000"
        )
        assert "61.nlm-forward, which was not enabled: on node 0, the NFS server is not a newly" in said
        assert all(can_write(host, "/cluster/a", version) for host in lab.nodes for version in (3, 4))
        assert not can_write("n1", "/cluster/a", uid=0)
        assert "by hand" in bed.refusal("export remove /cluster/old --yes")
        assert "overlaps" in bed.refusal("export add /cluster/a/b '*'")
        # NFS-Ganesha reads this host name as a boolean.
        assert "keeps its settings" in bed.refusal("export set /cluster/a yes")
        assert "cannot export" in bed.refusal("export add /cluster/c yes")
        assert can_write("n1", "/cluster/a")

        bed.ctl("export set /cluster/a/ --no-root-squash", "n1")
        with NfsHost(lab) as client:
            owner = Caller(4000, 4000)
            mounts = [MOUNTS[3](client, lab.address(host), "/cluster/a", caller=owner) for host in lab.nodes]
            handles = {each.open("0", create=False).handle for each in mounts}
        assert len(handles) == 1 and can_write("n0", "/cluster/a", uid=0)
        bed.ctl("export set /cluster/a 10.78.0.250")
        assert not can_write("n1", "/cluster/a")
        bed.ctl("node stop 1 --yes")
        bed.ctl("export set /cluster/a '*'")
        bed.ctl("node resume 1")
        wait_until(
            "node 1 has caught up", lambda: can_write("n1", "/cluster/a"), timeout_s=LIMIT_S, pause_s=1
        )

        bed.stop_daemon("n1")
        bed.cluster.wait_healthy(["n0"])
        bed.ctl("export remove /cluster/a --yes")
        assert "node 1 (n1) is out of service" in bed.ctl("export add '/cluster/b ü' '*' --group 4000")
        # It returns as a newly installed host.
        lab.shell("n1", "rm /etc/ctdb/events/legacy/60.nfs.script; rm -r /var/lib/ctdb/scripts/lasting")
        bed.start_daemon("n1")
        bed.cluster.wait_healthy()
        for host in lab.nodes:
            assert can_write(host, "/cluster/b ü") and can_write(host, "/cluster/old")
            assert not can_write(host, "/cluster/a")
        assert lab.path("n0", "/cluster/a/0").exists()
        bed.ctl("export set '/cluster/b ü' --read-only")
        assert not can_write("n1", "/cluster/b ü")
        listed = json.loads(bed.ctl("--json export list", "n1"))["exports"]
        assert [
            (each["export_id"], each["is_managed"], each["clients"], each["problem"]) for each in listed
        ] == [(1003, True, ["*"], ""), (1000, False, ["*"], "")]

        # The server has to start with an included file that has no export.
        bed.ctl("export remove '/cluster/b ü' --yes")
        bed.stop_daemon("n1")
        bed.start_daemon("n1")
        bed.cluster.wait_healthy()
        assert can_write("n1", "/cluster/old") and "hand" in bed.ctl("export list")


@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_first_export_of_new_servers_gives_them_one_lock_manager() -> None:
    with Bed(2, []) as bed:
        lab = bed.lab
        lab.path("n0", "/etc/nas.yaml").write_text("exports: [{path: /cluster/a, clients: ['*']}]")

        lab.shell("n1", "mount --bind /dev/null /usr/sbin/conntrack")
        assert "61.nlm-forward" not in bed.ctl("apply /etc/nas.yaml --dry-run")
        lab.shell("n1", "umount /usr/sbin/conntrack")
        routed = "{0} via {0}".format(lab.address("n1", "private"))
        lab.shell("n0", f"ip route add {routed}")
        assert "61.nlm-forward" not in bed.ctl("apply /etc/nas.yaml --dry-run")
        lab.shell("n0", f"ip route del {routed}")

        bed.stop_daemon("n1")
        bed.cluster.wait_healthy(["n0"])
        assert "61.nlm-forward is enabled" in bed.ctl("apply /etc/nas.yaml")
        lab.shell("n1", "mount --bind /dev/null /usr/sbin/conntrack")
        bed.start_daemon("n1")
        lab.wait_for("n0", "ctdbctl why | grep 'install conntrack'")
        lab.shell("n0", "ctdb nodestatus 1 | grep UNHEALTHY")
        lab.shell("n1", "umount /usr/sbin/conntrack")
        bed.cluster.wait_healthy()
        assert "nothing to change" in bed.ctl("apply /etc/nas.yaml --prune")

        lab.path("n0", "/etc/none.yaml").write_text("exports: []")
        assert "disable the service 61.nlm-forward" in bed.ctl("apply /etc/none.yaml --prune --force")
        assert "61.nlm-forward is enabled" in bed.ctl("apply /etc/nas.yaml")
        for host in lab.nodes:
            lab.wait_for(host, "nft list chain inet ctdb_nlm forward")

        # Without it, each server gets its lock traffic. The script can then be enabled by hand.
        for host in lab.nodes:
            bed.ctl("script disable 61.nlm-forward", host)
            lab.wait_for(host, "nft list tables >/tmp/tables && ! grep ctdb_nlm /tmp/tables")
        for host in lab.nodes:
            bed.ctl("script enable 61.nlm-forward", host)
        for host in lab.nodes:
            lab.wait_for(host, "nft list chain inet ctdb_nlm forward")
        bed.cluster.wait_healthy()

        assert "get no locks" not in lab.shell("n0", "ctdbctl status || true")
        switch = "type filter hook prerouting priority -500; iif priv0 ip saddr != 10.77.0.0/24 drop;"
        for host in lab.nodes:
            lab.shell(host, f"nft 'table ip switch {{ chain port {{ {switch} }}; }}'")
        lab.wait_for("n0", "ctdbctl status | grep 'get no locks by IPv4'")

        bed.stop_daemon("n1")
        lab.shell("n1", "! (nft list tables; ip rule) | grep -e ctdb_nlm -e 459900")


@pytest.mark.long
@pytest.mark.timeout(1200)
def test_the_kernels_server_follows_the_exports() -> None:
    spec = StackSpec(1, images.default_samba(), "cephfs-kernel")
    with Bed(spec, [], booted=True, kernel_nfs=True) as bed:
        lab, names = bed.lab, itertools.count()
        lab.shell("n0", "mkdir -m 777 /cluster/old")
        lab.shell("n0", "echo '/cluster/old *(rw,fsid=1000,no_subtree_check)' >/etc/exports")
        # A server that has exports keeps its own settings, and the firewall admits only this port.
        lab.path("n0", "/etc/nfs.conf.d/own.conf").write_text("[mountd]\nport = 597\n")

        def can_write(path: str, uid: int = 4000) -> bool:
            url = f"nfs://{bed.addresses[0]}{path}/{next(names)}?uid={uid}&gid={uid}"
            copied = lab.run("c0", ["nfs-cp", "/etc/passwd", url], timeout_s=LIMIT_S, check=False)
            return copied.returncode == 0

        assert "is exported" in bed.ctl("export add '/cluster/a ü' 10.78.0.0/24 --owner 4000")
        assert can_write("/cluster/a ü") and not can_write("/cluster/a ü", uid=0)
        lab.shell("n0", "exportfs -io rw,no_root_squash,fsid=1001 '10.78.0.0/24:/cluster/a ü'")
        lab.wait_for("n0", "ctdbctl script run monitor")
        assert not can_write("/cluster/a ü", uid=0)
        assert "is changed" in bed.ctl("export set '/cluster/a ü' --no-root-squash")
        assert can_write("/cluster/a ü", uid=0)
        assert "no longer exported" in bed.ctl("export remove '/cluster/a ü' --yes")
        assert can_write("/cluster/old") and not can_write("/cluster/a ü")
