# SPDX-License-Identifier: GPL-3.0-or-later
"""A Linux NFS client whose users have Kerberos tickets."""

from __future__ import annotations

import shlex

from ctdbpy.lab.bed import EXPORT
from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.stack import domain
from ctdbpy.lab.stack.stack import NAME
from ctdbpy.lab.uml.guest import UmlGuest
from tests.cluster.linux_lockers import BOTH, Locker

LIMIT_S = 240
SERVER = f"{NAME}.{domain.REALM}".lower()
GROUPS = f"""
for number in $(seq 20); do
    printf '%s\\n' "dn: CN=team$number,CN=Users,DC=lab,DC=test" 'objectClass: group' \\
        "sAMAccountName: team$number" 'member: CN={USER},CN=Users,DC=lab,DC=test' ''
done | /usr/bin/python3 -c 'import sys, samba.auth, samba.param, samba.samdb
parameters = samba.param.LoadParm(); parameters.load_default()
samba.samdb.SamDB(session_info=samba.auth.system_session(), lp=parameters).add_ldif(sys.stdin.read())'
"""


class Workstation(Locker):
    """A guest with a computer account. The domain's user has the uid there that she has on the nodes."""

    def __init__(self, lab, uid, versions=BOTH):
        super().__init__("hold", SERVER, versions, LIMIT_S)
        self.guest, self.uid = UmlGuest(lab, "c0", "10.78.0.140"), uid
        account = f"{self.guest.name.upper()}$"
        keytab = lab.shell(
            domain.CONTROLLER,
            f"""{{ {GROUPS}
            samba-tool computer add {account[:-1]} --prepare-oldjoin
            samba-tool domain exportkeytab /tmp/keytab --principal '{account}'; }} >&2; base64 /tmp/keytab""",
        )
        self.run(
            f"""set -e; echo '{keytab}' | base64 -d >/etc/krb5.keytab
            echo nameserver {lab.address(domain.CONTROLLER)} >/etc/resolv.conf
            echo 10.78.0.140 {self.guest.name} >>/etc/hosts
            echo {USER}:x:{uid}:100::/:/bin/sh >>/etc/passwd
            modprobe -a nfs rpcsec_gss_krb5; mkdir /run/rpc_pipefs; mount -t rpc_pipefs none /run/rpc_pipefs
            rpcbind; rpc.statd --no-notify"""
        )
        self.guest.start("rpc.gssd -fvv", "gssd")

    def as_user(self, script):
        return self.run(f"setpriv --reuid {self.uid} --regid 100 --clear-groups sh -ec {shlex.quote(script)}")

    def log_in(self):
        """This drops her tickets for the server."""
        self.as_user(f"echo {PASSWORD} | kinit {USER}")

    def mount(self, sec):
        """Returns what has failed."""
        script = "mkdir -p /mnt/$v; mount -t nfs -o vers=$v,retry=0"
        return self.run(
            f"for v in {' '.join(self.versions)}; do {script},sec={sec} {SERVER}:{EXPORT} /mnt/$v; done; :"
        )

    def unmount(self):
        self.run("umount -a -t nfs,nfs4")

    def close(self):
        print(self.guest.console()[-1000:], (self.guest.logs / "gssd").read_text()[-3000:])
        self.guest.close()


def check_tickets(client, shell):
    """The export needs krb5p. shell: of a node."""
    lists = "for each in /mnt/*; do ls $each/ 2>/dev/null || :; done"
    shell(f"install -m 660 -g '{domain.WORKGROUP}\\team20' /dev/null {EXPORT}/team")
    client.log_in()
    for weaker in ("sys", "krb5i"):
        client.mount(weaker)
        assert not client.as_user(lists)
        client.unmount()
    client.as_user("kdestroy")
    assert not client.mount("krb5p") and not client.as_user(lists)
    client.log_in()
    for version in client.versions:
        script = f"cd /mnt/{version}; echo x >>team; touch new{version}; stat -c %u new{version}"
        assert client.as_user(script) == shell(f"stat -c %u {EXPORT}/new{version}").strip() == str(client.uid)
    client.unmount()
