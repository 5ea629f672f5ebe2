# SPDX-License-Identifier: GPL-3.0-or-later
"""The steps of Ansible roles that were written for ctdbd do the same with both daemons.

docs/reference/deployers.md names the roles. Their steps are restated here as the commands that Ansible runs.
"""

from __future__ import annotations

import pytest

from ctdbpy.lab.stack import booted

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]

SPARE = "192.0.2.99"
TUNABLES = {
    "ControlTimeout": 15,
    "ElectionTimeout": 2,
    "KeepaliveInterval": 1,
    "KeepaliveLimit": 3,
    "MonitorInterval": 5,
    "TakeoverTimeout": 5,
}
#: The module `service`, with `state=restarted enabled=yes`.
RESTART = "systemctl enable ctdb; systemctl restart ctdb"


def write_files(lab, addresses):
    tunables = " ".join(f"{name}={value}" for name, value in TUNABLES.items())
    lab.on_nodes(
        f"""
        cd /etc/ctdb
        printf '[legacy]\\n    realtime scheduling = false\\n' >ctdb.conf
        printf '[cluster]\\n    recovery lock = /clusterfs/ctdb/.lock\\n' >>ctdb.conf
        printf '%s\\n' {" ".join(node.private for node in lab.nodes)} >nodes
        printf '%s/24 eth1\\n' {" ".join(addresses)} >public_addresses
        printf '%s\\n' {tunables} >ctdb.tunables
        """
    )


def enable_scripts(lab):
    lab.on_nodes(
        """
        for name in 00.ctdb 01.reclock 05.system; do ctdb event script enable legacy $name; done
        for name in 00.ctdb 10.interface 50.samba; do
            ln -sf /usr/share/ctdb/events/legacy/$name.script /etc/ctdb/events/legacy/$name.script
        done
        echo CTDB_SAMBA_SKIP_SHARE_CHECK=yes >/etc/ctdb/events/legacy/50.samba.options
        """
    )


def wait_serving(lab, addresses):
    lab.nodes[0].wait_for("ctdb nodestatus all")
    for address in addresses:
        lab.client.wait_for(f"smbclient //{address}/team -N -c 'get kept -' | grep content")


@pytest.mark.parametrize("flavour", ["ctdbpy", "debian"])
def test_a_role_sets_a_cluster_up_runs_again_and_stops_it(flavour):
    with booted.BootedLab(booted.image("4.25", flavour), ssh=False) as lab:
        first = lab.nodes[0]
        first.shell("mkdir /clusterfs/ctdb /clusterfs/team; echo content >/clusterfs/team/kept")
        lab.on_nodes(
            """
            systemctl disable --now smbd nmbd winbind
            cd /etc/samba
            printf '[global]\\nclustering=yes\\nnetbios name = NAS\\nmap to guest = bad user\\n' >smb.conf
            printf '[team]\\npath = /clusterfs/team\\nguest ok = yes\\n' >>smb.conf
            """
        )
        if flavour == "debian":
            lab.on_nodes("mkdir -p /run/ctdb")  # Debian's unit of 4.25 does not make the socket's directory.
        # The inventory gets a further address before the second run.
        for addresses in (booted.ADDRESSES, (*booted.ADDRESSES, SPARE)):
            write_files(lab, addresses)
            enable_scripts(lab)
            lab.on_nodes(RESTART)
            wait_serving(lab, addresses)
        for name, value in TUNABLES.items():
            assert first.shell(f"ctdb getvar {name}").split()[-1] == str(value)
        assert first.shell("ctdb status").count(" OK") == 3

        if flavour == "ctdbpy":
            check_that_a_late_edit_is_reported(lab)
        lab.on_nodes("systemctl disable ctdb; systemctl stop ctdb; ! ctdb pnn; ! pgrep -x smbd")
        left = "".join(lab.on_nodes("ip address"))
        assert not [each for each in addresses if f"{each}/" in left]
        assert lab.on_nodes("ls /etc/systemd/system/*.wants | grep -c '^ctdb' || true") == ["0\n"] * 3


def check_that_a_late_edit_is_reported(lab):
    first = lab.nodes[0]
    first.shell("ctdbctl config import -o /tmp/cluster.yaml; ctdbctl config apply --yes /tmp/cluster.yaml")
    lab.on_nodes("touch -d '2 days ago' /etc/ctdb/*; touch -d yesterday /etc/ctdbpy/cluster.yaml")
    assert "was changed after" not in first.run("ctdbctl risk check; ctdbctl status").stdout
    first.shell(f"sed -i /{SPARE}/d /etc/ctdb/public_addresses")
    first.wait_for('ctdbctl status | grep "public_addresses\' was changed after"')
