# SPDX-License-Identifier: GPL-3.0-or-later
"""An Active Directory domain for a stack: runs a Samba domain controller, and joins the nodes."""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from typing import Final

from ctdbpy.lab.lab import Lab

CONTROLLER: Final = "dc"
WORKGROUP: Final = "LAB"
REALM: Final = "LAB.TEST"
PACKAGES: Final = ("samba-ad-dc", "samba-ad-provision", "samba-dsdb-modules", "winbind", "libnss-winbind")
#: The global options of a member's smb.conf. autorid keeps its ranges in a clustered database.
MEMBER_OPTIONS: Final = {
    "security": "ads",
    "workgroup": WORKGROUP,
    "realm": REALM,
    "idmap config * : backend": "autorid",
    "idmap config * : range": "1000000-19999999",
}

ADMIN_PASSWORD: Final = "Lab-Admin-1"
KRB5_CONF: Final = f"""\
[libdefaults]
    default_realm = {REALM}
    dns_lookup_kdc = true
    dns_canonicalize_hostname = false
    rdns = false
"""


def provision_script(address: str, user: str, password: str) -> str:
    """Return the shell commands that make the host at `address` the controller of a domain with one user."""
    return f"""
        samba-tool domain provision --server-role=dc --realm={REALM} --domain={WORKGROUP} \\
            --adminpass={ADMIN_PASSWORD} --host-ip={address} --option='prefork children=1' \\
            --option='interfaces=lo {address}' --option='bind interfaces only=yes' --option='dns forwarder='
        samba-tool user add {shlex.join([user, password])}
        """


class Domain:
    """The domain of one lab. Its controller is the name server of all hosts, on the public network."""

    def __init__(self, lab: Lab) -> None:
        self._lab = lab

    def create(self, user: str, password: str) -> None:
        """Provision the domain with one user, start its controller, and let all hosts use it."""
        address = self._lab.address(CONTROLLER)
        for host in (*self._lab.nodes, *self._lab.clients, CONTROLLER):
            self._use_controller(host, address)
        self._lab.shell(CONTROLLER, provision_script(address, user, password))
        self._lab.shell(CONTROLLER, "mkdir -p /run/samba; samba --daemon")
        self._lab.wait_for(CONTROLLER, f"smbclient -L {address} -U Administrator%{ADMIN_PASSWORD}")

    def join(self, host: str, name: str, addresses: Sequence[str]) -> None:
        """Join the cluster through one node whose daemon runs, and register its name for these addresses."""
        self._lab.wait_for(host, f"net ads join --no-dns-updates -U Administrator%{ADMIN_PASSWORD}")
        self._lab.wait_for(host, f"net ads dns register -P {name}.{REALM.lower()} {' '.join(addresses)}")

    def _use_controller(self, host: str, address: str) -> None:
        etc = self._lab.path(host, "/etc")
        (etc / "resolv.conf").write_text(f"search {REALM.lower()}\nnameserver {address}\n", encoding="ascii")
        (etc / "krb5.conf").write_text(KRB5_CONF, encoding="ascii")
        text = (etc / "nsswitch.conf").read_text(encoding="ascii").replace("hosts: files", "hosts: files dns")
        if host in self._lab.nodes:
            text = re.sub(r"^(passwd|group):.*", r"\1: files winbind", text, flags=re.MULTILINE)
        (etc / "nsswitch.conf").write_text(text, encoding="ascii")
