# SPDX-License-Identifier: GPL-3.0-or-later
"""Everyday outages of the servers that know names and accounts."""

from __future__ import annotations

import signal
from typing import Final

from ctdbpy.lab.bed import UID
from ctdbpy.lab.everyday.network import stay_unreachable
from ctdbpy.lab.everyday.scene import SUSPECTED_S, Scene
from ctdbpy.lab.services import USER
from ctdbpy.lab.stack import domain

#: No host of a lab has this address.
_NOBODY: Final = "10.78.0.253"
#: winbindd tries again every 30 s (`winbind reconnect delay`), and refuses logins until it succeeds.
_RECONNECT_S: Final = 60.0
_SLAPD_CONF: Final = """\
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/nis.schema
database ldif
suffix o=lab
directory {directory}
"""
_ENTRIES: Final = f"""\
dn: o=lab
objectClass: organization
o: lab

dn: uid={USER},o=lab
objectClass: account
objectClass: posixAccount
uid: {USER}
cn: {USER}
uidNumber: {UID}
gidNumber: 100
homeDirectory: /nonexistent
"""


def dns_away(scene: Scene) -> None:
    """The name server does not answer, so each look-up waits."""
    scene.edit_everywhere("/etc/resolv.conf", f"echo nameserver {_NOBODY} >/etc/resolv.conf")
    scene.edit_everywhere("/etc/nsswitch.conf", "sed -i 's/^hosts:.*/hosts: files dns/' /etc/nsswitch.conf")
    scene.run("timeout 1 getent hosts www.lab.test && exit 1; test $? = 124")
    scene.last(5)


def controller_away(scene: Scene) -> None:
    """The only domain controller, which is the name server too, is away for 45 s."""
    with scene.paused(domain.CONTROLLER):
        stay_unreachable(scene, scene.lab.address(domain.CONTROLLER), 45)
    scene.check_health()
    scene.bed.wait_serving(_RECONNECT_S)


def ldap_away(scene: Scene) -> None:
    """The clients' account is in LDAP, whose server hangs."""
    directory = f"/tmp/{scene.name}"
    configuration = _SLAPD_CONF.format(directory=directory)
    scene.run(f"mkdir {directory}; echo '{configuration}' >{directory}.conf", "c0")
    scene.run(f"echo '{_ENTRIES}' | slapadd -f {directory}.conf", "c0")
    argv = ["slapd", "-d", "0", "-f", f"{directory}.conf"]
    server = scene.lab.spawn("c0", argv, scene.lab.path("c0", f"{directory}.log"))
    scene.callback(server.kill)

    settings = f"uri ldap://{scene.lab.address('c0')}\nbase o=lab"
    scene.undo_by("systemctl stop nslcd", scene.nodes)
    scene.run_everywhere(f"echo '{settings}' >/etc/nslcd.conf; systemctl start nslcd")
    for host in scene.nodes:
        scene.lab.wait_for(host, f"getent -s ldap passwd {USER}", timeout_s=SUSPECTED_S)
    scene.edit_everywhere("/etc/nsswitch.conf", "sed -i -E '/^(passwd|group):/s/$/ ldap/' /etc/nsswitch.conf")
    scene.edit_everywhere("/etc/passwd", f"sed -i /^{USER}:/d /etc/passwd; id {USER}")

    scene.callback(server.signal, signal.SIGCONT)
    server.signal(signal.SIGSTOP)  # It returns before the signal has arrived.
    scene.lab.wait_for("c0", "pgrep --runstates T -x slapd", timeout_s=SUSPECTED_S)
    scene.run(f"! timeout 1 id {USER}")
    scene.last(SUSPECTED_S)
