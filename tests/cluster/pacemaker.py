# SPDX-License-Identifier: GPL-3.0-or-later
"""Debian's Pacemaker and Corosync on the hosts of a lab, with the lab's power switch as fence device."""

from __future__ import annotations

import subprocess
import sys
import xml.etree.ElementTree as ElementTree
from collections.abc import Sequence
from typing import Final

from ctdbpy.lab import Lab, power, wait_until

_LIMIT_S: Final = 90.0
#: Pacemaker looks for fence agents among the system's programs. This one is replaced on the lab's hosts.
_AGENT: Final = "fence_legacy"
#: A fence agent gets its options by standard input.
_SWITCH: Final = """#!/bin/sh
while read -r line; do
    case $line in
        action=*) action=${line#*=} ;;
        nodename=* | port=* | plug=*) host=${line#*=} ;;
    esac
done
case ${action:-} in
    metadata)
        echo '<?xml version="1.0" ?><resource-agent name="fence_legacy" shortdesc="lab">'
        echo '<parameters><parameter name="port"><content type="string"/></parameter></parameters><actions>'
        for each in on off reboot status monitor metadata; do echo "<action name=\\"$each\\"/>"; done
        echo '</actions></resource-agent>' ;;
    off | reboot) exec @python@ -IS @power@ off "${host#n}" 10.77.0.$((${host#n} + 1)) ;;
esac
exit 0
"""
_COROSYNC: Final = """
totem {{
  version: 2
  cluster_name: lab
  transport: udpu
  token: 1000
}}
quorum {{
  provider: corosync_votequorum
}}
logging {{
  to_logfile: yes
  to_syslog: no
  logfile: /tmp/corosync.log
}}
nodelist {{
{nodes}}}
"""


class Pacemaker:
    """A Pacemaker cluster of these hosts. They fence each other."""

    def __init__(self, lab: Lab, hosts: Sequence[str]) -> None:
        self.lab = lab
        self.hosts = list(hosts)
        nodes = "".join(
            f"node {{\n ring0_addr: {lab.address(host, 'private')}\n name: {host}\n nodeid: {number}\n}}\n"
            for number, host in enumerate(hosts, start=1)
        )
        agent = _SWITCH.replace("@python@", sys.executable).replace("@power@", power.__file__)
        for host in hosts:
            lab.path(host, "/etc/corosync/corosync.conf").write_text(_COROSYNC.format(nodes=nodes))
            file = lab.path(host, "/etc/corosync/fence")
            file.write_text(agent)
            file.chmod(0o755)
        for host in hosts:
            self._start(host)
        wait_until(
            "all nodes are online", lambda: len(self.online()) == len(hosts), timeout_s=_LIMIT_S, pause_s=0.5
        )
        device = f'<primitive id="power" class="stonith" type="{_AGENT}"/>'
        self.run(f"cibadmin --create -o resources --xml-text '{device}'")

    def run(self, line: str, *, host: str = "", check: bool = True) -> str:
        """The output of a line of shell."""
        shell = ["sh", "-ec", line]
        return self.lab.run(host or self.hosts[0], shell, timeout_s=_LIMIT_S, check=check).stdout

    def online(self) -> list[str]:
        """The nodes that Pacemaker counts as online."""
        said = self.run("crm_mon --one-shot --output-as=xml", check=False)
        if not said.startswith("<"):
            return []
        nodes = ElementTree.fromstring(said).iterfind("nodes/node")
        return [each.get("name", "") for each in nodes if each.get("online") == "true"]

    def _start(self, host: str) -> None:
        self.run(
            f"""
mount --bind /etc/corosync/fence /usr/sbin/{_AGENT}
for place in /var/lib/pacemaker /var/lib/corosync; do mount -t tmpfs tmpfs $place; done
mkdir -p /var/log/pacemaker /var/log/corosync
for place in blackbox cib cores pengine; do mkdir /var/lib/pacemaker/$place; done
chown -R hacluster:haclient /var/lib/pacemaker /var/log/pacemaker
chmod 750 /var/lib/pacemaker
""",
            host=host,
        )
        self.lab.spawn(host, ["corosync", "-f"], self.lab.path(host, "/tmp/corosync.out"))
        wait_until(
            f"corosync runs on '{host}'",
            lambda: (
                self.lab.run(host, ["corosync-cfgtool", "-s"], timeout_s=_LIMIT_S, check=False).returncode
                == 0
            ),
            timeout_s=_LIMIT_S,
        )
        self.lab.spawn(host, ["pacemakerd", "--foreground"], self.lab.path(host, "/tmp/pacemaker.out"))


def is_installed() -> bool:
    """True if this machine has the programs."""
    return subprocess.run(["which", "pacemakerd", "crm_mon", "corosync"], capture_output=True).returncode == 0
