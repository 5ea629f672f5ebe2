# SPDX-License-Identifier: GPL-3.0-or-later
"""One side of `./dev bench node`: its NAS, its idle figures, and the times of its commands."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from ctdbpy.errors import LabError
from ctdbpy.lab import Lab
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.services import PASSWORD, Cluster, Samba
from tests.cluster.nfs_stage import for_this_release

TIMEOUT_S = 300
#: A command's work in the background must not count for the next one.
PAUSE_S = 1

#: By flavour and command: the hosts and their lines of shell. `{n}` is the number of the round.
COMMANDS = {
    "ctdbpy": {
        "user add": [("n0", f"echo {PASSWORD} | ctdbctl user add user{{n}} --password-file -")],
        "share add": [("n0", "ctdbctl share add team{n} /cluster/team{n} --write @users")],
        "share grant": [("n0", "ctdbctl share grant team{n} user{n}")],
        "status": [("n0", "ctdbctl status")],
        # A lab's `ctdb` is Debian's.
        "ctdb pnn": [("n0", f"{sys.executable} -P -m ctdbpy.cli.compat.ctdb pnn")],
    },
    "debian": {
        "user add": [
            ("n0", "useradd -M --uid 300{n} user{n}"),
            ("n1", "useradd -M --uid 300{n} user{n}"),
            ("n0", f"printf '%s\\n' {PASSWORD} {PASSWORD} | smbpasswd -s -a user{{n}}"),
        ],
        "share add": [
            ("n0", "mkdir /cluster/team{n}; net conf addshare team{n} /cluster/team{n} writeable=y")
        ],
        "share grant": [
            ("n0", "net conf setparm team{n} 'valid users' '@users user{n}'"),
            ("n0", "setfacl -R -m u:user{n}:rwX /cluster/team{n}"),
        ],
        "status": [("n0", "ctdb status")],
        "ctdb pnn": [("n0", "ctdb pnn")],
    },
}

_FAILOVER_EVENTS = f"""
export CTDBPY_PYTHON={sys.executable} PYTHONPATH={Path(__file__).resolve().parents[1]}
cd /etc/ctdb/events/legacy
for event in 'releaseip pub0 192.0.2.1 24' 'takeip pub0 192.0.2.1 24' ipreallocated; do
    for script in 00.ctdb 60.nfs 61.nlm-forward 70.iscsi; do ./$script.script $event; done
done
"""
_CALL = "/run/ctdb/agent/call"

_GANESHA_CONF = """
NFS_CORE_PARAM { Protocols = 3, 4; }
EXPORT {
    Export_Id = 1; Filesystem_Id = 77.1; Path = /cluster/share; Pseudo = /share; Access_Type = RW;
    FSAL { Name = VFS; }
}
"""
#: Upstream's example for NFS-Ganesha needs GPFS or GlusterFS. The checks by RPC are those of Debian's 60.nfs.
_CALLOUT = """#!/bin/sh
case $1 in
    register) echo monitor-list-shares ;;
    monitor-list-shares) echo /cluster/share ;;
esac
"""
_START_SERVERS = """
cp -a /var/lib/nfs /var/local/nfs; mount --bind /var/local/nfs /var/lib/nfs
rm /etc/mtab; echo cluster /cluster ext4 rw 0 0 >/etc/mtab
mkdir -p /run/dbus /run/rpcbind /run/ganesha
dbus-daemon --system --fork; rpcbind; rpc.statd --no-notify
ganesha.nfsd -f /etc/ganesha/ganesha.conf -L /var/log/ganesha.log -p /run/ganesha.pid
chmod +x /etc/ctdb/callout; echo CTDB_NFS_CALLOUT=/etc/ctdb/callout >>/etc/ctdb/script.options
rm /etc/ctdb/nfs-checks.d/*rquotad*
"""


@contextmanager
def our_nas(*, is_for_idling: bool) -> Iterator[Lab]:
    with Bed(2) as bed:
        bed.lab.shell("n0", "echo json://127.0.0.1:8080/ | ctdbctl alert add hook --url-file -")
        if is_for_idling:
            bed.wait_no_grace()
        yield bed.lab


@contextmanager
def debian_nas() -> Iterator[Lab]:
    with Lab(nodes=2, clients=0, cluster="directory") as lab:
        cluster = Cluster(lab, "debian", events=True, public_addresses=["10.78.0.200/24", "10.78.0.201/24"])
        samba = Samba(lab)
        cluster.configure()
        samba.configure()
        for host in lab.nodes:
            lab.path(host, "/etc/ganesha/ganesha.conf").write_text(for_this_release(_GANESHA_CONF))
            lab.path(host, "/etc/ctdb/callout").write_text(_CALLOUT)
            lab.shell(host, _START_SERVERS)
        cluster.up()
        for host in lab.nodes:
            samba.start(host)
            for script in ("50.samba", "60.nfs"):
                cluster.tool(host, "event", "script", "enable", "legacy", script)
        yield lab


def measure_idle(lab: Lab, seconds: int) -> list[Any]:
    def probe(host: str) -> Any:
        argv = [sys.executable, "-IS", str(Path(__file__).with_name("node_probe.py")), str(seconds)]
        return json.loads(lab.run(host, argv, timeout_s=TIMEOUT_S + seconds).stdout)

    with ThreadPoolExecutor() as pool:
        results = list(pool.map(probe, lab.nodes))
    for host in lab.nodes:
        # A health check that fails ends early, and would look cheap.
        checks = lab.shell(host, "ctdb scriptstatus || true")
        states = [line.split()[:2] for line in checks.splitlines()]
        if ["50.samba", "OK"] not in states or ["60.nfs", "OK"] not in states:
            raise LabError(f"cannot use the figures of '{host}': its health checks say\n{checks}")
    return results


def measure_commands(lab: Lab, flavour: str, number: int) -> dict[str, float]:
    took_s = {}
    for command, steps in COMMANDS[flavour].items():
        time.sleep(PAUSE_S)
        began_s = time.monotonic()
        for host, line in steps:
            lab.shell(host, line.format(n=number), timeout_s=TIMEOUT_S)
        took_s[command] = time.monotonic() - began_s
    return took_s


def measure_events(lab: Lab) -> dict[str, float]:
    def measure() -> float:
        time.sleep(PAUSE_S)
        began_s = time.monotonic()
        lab.shell("n0", _FAILOVER_EVENTS, timeout_s=TIMEOUT_S)
        return time.monotonic() - began_s

    with_agent_s = measure()
    lab.shell("n0", f"mv {_CALL} {_CALL}.away")
    without_agent_s = measure()
    lab.shell("n0", f"mv {_CALL}.away {_CALL}")
    return {"with the agent": with_agent_s, "without": without_agent_s}


def measure(flavour: str, seconds: int, rounds: int) -> dict[str, Any]:
    """Start this flavour's NAS, watch it idle for `seconds`, and time the commands. Raises `LabError`."""
    nas = debian_nas() if flavour == "debian" else our_nas(is_for_idling=seconds > 0)
    with nas as lab:
        idle = measure_idle(lab, seconds) if seconds else []
        commands = [measure_commands(lab, flavour, number) for number in range(rounds)]
        events = [measure_events(lab) for _ in range(rounds) if flavour != "debian"]
    return {"idle": idle, "commands": commands, "events": events}
