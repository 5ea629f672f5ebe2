# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl export` with both NFS servers, and libnfs as their client."""

from __future__ import annotations

import itertools
import json
from contextlib import ExitStack, closing

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.lab import DAEMON_LOG
from ctdbpy.lab.stack import images
from ctdbpy.lab.uml.guest import NodeGuest
from tests.cluster.empty_nas import LIMIT_S, Nas, prepare_ganesha
from tests.cluster.nfs_failover import KERNEL_FILES, PACKAGES
from tests.cluster.nfs_stage import NfsClient

KERNEL_START = f"""set -e
rm -f /etc/ctdb/events/legacy/0[1-5].* /etc/ctdb/events/legacy/9*
mkdir -p /cluster /run/rpcbind; mount -t tmpfs none /cluster; mkdir -m 777 /cluster/old
# A guest on a busy machine cannot start the server within the timeout of a node action.
ln -s /usr/share/ctdb/events/legacy/60.nfs.script /etc/ctdb/events/legacy/
systemctl start --no-block ctdbpyd
until grep -qs 'flags UNHEALTHY -> OK' {DAEMON_LOG}; do sleep 2; done
"""


@pytest.mark.release
@pytest.mark.timeout(600)
def test_exports_change_on_all_nodes_and_one_that_was_off_catches_up() -> None:
    with Lab(nodes=2, clients=1) as lab, ExitStack() as stack:
        stack.callback(lambda: print(nas.run("n1", "tail", "-n30", "/var/log/ganesha/ganesha.log").stdout))
        nas, names = Nas(lab, "60.nfs", CTDB_NFS_SERVER="ganesha"), itertools.count()
        prepare_ganesha(lab)

        def can_write(host: str, path: str, version: int = 3, uid: int = 4000) -> bool:
            url = f"nfs://{lab.address(host)}{path}/{next(names)}?version={version}&uid={uid}&gid={uid}"
            done = nas.run("c0", "nfs-cp", "/etc/passwd", url)
            print(url, done.stderr)
            return done.returncode == 0

        said = nas.ctl(
            "--json export add /cluster/a 10.78.0.0/24 fd00::/64 fd01::1 '*.lab.test' localhost --owner 4000"
        )
        assert "61.nlm-forward, which was not enabled: on node 0, the NFS server is not a newly" in said
        assert all(can_write(host, "/cluster/a", version) for host in lab.nodes for version in (3, 4))
        assert not can_write("n1", "/cluster/a", uid=0)
        assert "by hand" in nas.refusal("export remove /cluster/old --yes")
        assert "overlaps" in nas.refusal("export add /cluster/a/b '*'")
        # NFS-Ganesha reads this host name as a boolean.
        assert "keeps its settings" in nas.refusal("export set /cluster/a yes")
        assert "cannot export" in nas.refusal("export add /cluster/c yes")
        assert can_write("n1", "/cluster/a")

        nas.ctl("export set /cluster/a/ --no-root-squash", "n1")
        client = NfsClient(lab, "c0", "client")
        handles = {client.ask("mount", lab.address(host), "/cluster/a") for host in lab.nodes}
        client.close()
        assert len(handles) == 1 and can_write("n0", "/cluster/a", uid=0)
        nas.ctl("export set /cluster/a 10.78.0.250")
        assert not can_write("n1", "/cluster/a")
        nas.ctl("node stop 1 --yes")
        nas.ctl("export set /cluster/a '*'")
        nas.ctl("node resume 1")
        wait_until(
            "node 1 has caught up", lambda: can_write("n1", "/cluster/a"), timeout_s=LIMIT_S, pause_s=1
        )

        nas.cluster.stop("n1")
        nas.cluster.wait_healthy(["n0"])
        nas.ctl("export remove /cluster/a --yes")
        assert "node 1 is out of service" in nas.ctl("export add '/cluster/b ü' '*' --group 4000")
        # It returns as a newly installed host.
        lab.shell("n1", "chmod -x /etc/ctdb/events/legacy/60.nfs.script; rm -r /var/lib/ctdb/scripts/lasting")
        nas.cluster.start("n1")
        nas.cluster.wait_healthy()
        for host in lab.nodes:
            assert can_write(host, "/cluster/b ü") and can_write(host, "/cluster/old")
            assert not can_write(host, "/cluster/a")
        assert lab.path("n0", "/cluster/a/0").exists()
        nas.ctl("export set '/cluster/b ü' --read-only")
        assert not can_write("n1", "/cluster/b ü")
        listed = json.loads(nas.ctl("--json export list", "n1"))["exports"]
        assert [
            (each["export_id"], each["is_managed"], each["clients"], each["problem"]) for each in listed
        ] == [(1003, True, ["*"], ""), (1000, False, ["*"], "")]

        # The server has to start with an included file that has no export.
        nas.ctl("export remove '/cluster/b ü' --yes")
        nas.cluster.stop("n1")
        nas.cluster.start("n1")
        nas.cluster.wait_healthy()
        assert can_write("n1", "/cluster/old") and "hand" in nas.ctl("export list")


@pytest.mark.release
@pytest.mark.timeout(600)
def test_the_first_export_of_new_servers_gives_them_one_lock_manager() -> None:
    with Lab(nodes=2, clients=1) as lab:
        nas = Nas(lab, "60.nfs", "61.nlm-forward", cluster_file=True, CTDB_NFS_SERVER="ganesha")
        prepare_ganesha(lab)
        for host in lab.nodes:
            lab.path(host, "/etc/ganesha/ganesha.conf").write_text("# As its package has installed it.\n")
        lab.path("n0", "/etc/nas.yaml").write_text("exports: [{path: /cluster/a, clients: ['*']}]")

        lab.shell("n1", "mount --bind /dev/null /usr/sbin/conntrack")
        assert "61.nlm-forward" not in nas.ctl("apply /etc/nas.yaml --dry-run")
        lab.shell("n1", "umount /usr/sbin/conntrack")
        routed = "{0} via {0}".format(lab.address("n1", "private"))
        lab.shell("n0", f"ip route add {routed}")
        assert "61.nlm-forward" not in nas.ctl("apply /etc/nas.yaml --dry-run")
        lab.shell("n0", f"ip route del {routed}")

        nas.cluster.stop("n1")
        nas.cluster.wait_healthy(["n0"])
        assert "61.nlm-forward is enabled" in nas.ctl("apply /etc/nas.yaml")
        lab.shell("n1", "mount --bind /dev/null /usr/sbin/conntrack")
        nas.cluster.start("n1")
        lab.wait_for("n0", "ctdbctl why | grep 'install conntrack'")
        lab.shell("n0", "ctdb nodestatus 1 | grep UNHEALTHY")
        lab.shell("n1", "umount /usr/sbin/conntrack")
        nas.cluster.wait_healthy()
        assert "nothing to change" in nas.ctl("apply /etc/nas.yaml --prune")

        lab.path("n0", "/etc/none.yaml").write_text("exports: []")
        assert "disable the service 61.nlm-forward" in nas.ctl("apply /etc/none.yaml --prune --force")
        assert "61.nlm-forward is enabled" in nas.ctl("apply /etc/nas.yaml")
        for host in lab.nodes:
            lab.wait_for(host, "nft list chain inet ctdb_nlm forward")

        # Without it, each server gets its lock traffic. The script can then be enabled by hand.
        for host in lab.nodes:
            nas.ctl("script disable 61.nlm-forward", host)
            lab.wait_for(host, "nft list tables >/tmp/tables && ! grep ctdb_nlm /tmp/tables")
        for host in lab.nodes:
            nas.ctl("script enable 61.nlm-forward", host)
        for host in lab.nodes:
            lab.wait_for(host, "nft list chain inet ctdb_nlm forward")
        nas.cluster.wait_healthy()

        assert "get no locks" not in lab.shell("n0", "ctdbctl status || true")
        switch = "type filter hook prerouting priority -500; iif priv0 ip saddr != 10.77.0.0/24 drop;"
        for host in lab.nodes:
            lab.shell(host, f"nft 'table ip switch {{ chain port {{ {switch} }}; }}'")
        lab.wait_for("n0", "ctdbctl status | grep 'get no locks by IPv4'")

        nas.cluster.stop("n1")
        lab.shell("n1", "! (nft list tables; ip rule) | grep -e ctdb_nlm -e 459900")


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_the_kernels_server_follows_the_exports() -> None:
    image = images.prepare(
        images.default_samba(), "ctdbpy", [*PACKAGES, "systemd", "kmod", "nfs-kernel-server"]
    )
    with Lab(nodes=1, clients=1) as lab:
        etc, names = NodeGuest.files(lab, "n0") / "etc", itertools.count()
        (etc / "ctdb").mkdir(parents=True)
        own = {
            "ctdb/ctdb.conf": f"[logging]\nlocation = file:{DAEMON_LOG}\nlog level = NOTICE\n",
            "ctdb/nodes": f"{lab.address('n0', 'private')}\n",
            "hosts": lab.path("n0", "/etc/hosts").read_text(),
            "exports": "/cluster/old *(rw,fsid=1000,no_subtree_check)\n",
        }
        for name, text in (KERNEL_FILES | own).items():
            (etc / name).write_text(text)

        def can_write(path: str, uid: int = 4000) -> bool:
            url = f"nfs://{lab.address('n0')}{path}/{next(names)}?uid={uid}&gid={uid}"
            return not lab.run(
                "c0", ["nfs-cp", "/etc/passwd", url], timeout_s=LIMIT_S, check=False
            ).returncode

        def export(line: str) -> str:
            print(output := node.run(f"ctdbctl --timeout 120 export {line}", timeout_s=900, check=False))
            return output

        with closing(NodeGuest(lab, "n0", image)) as node:
            node.run(KERNEL_START, timeout_s=900)
            assert "is exported" in export("add '/cluster/a ü' 10.78.0.0/24 --owner 4000")
            assert can_write("/cluster/a ü") and not can_write("/cluster/a ü", uid=0)
            node.run(
                "exportfs -io rw,no_root_squash,fsid=1001 '10.78.0.0/24:/cluster/a ü'", timeout_s=LIMIT_S
            )
            node.run("until ctdbctl script run monitor; do :; done", timeout_s=LIMIT_S)
            assert not can_write("/cluster/a ü", uid=0)
            assert "is changed" in export("set '/cluster/a ü' --no-root-squash")
            assert can_write("/cluster/a ü", uid=0)
            assert "no longer exported" in export("remove '/cluster/a ü' --yes")
            assert can_write("/cluster/old") and not can_write("/cluster/a ü")
