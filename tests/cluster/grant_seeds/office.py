# SPDX-License-Identifier: GPL-3.0-or-later
"""One node with the people of an office, as local users or in a domain.

Commands are called in this process, because the start of ctdbctl would cost as much as most of them.
"""

from __future__ import annotations

import shlex
from contextlib import ExitStack, contextmanager

from ctdbpy.client.nodes import Cluster
from ctdbpy.lab.bed import CLIENT_NETWORK, Bed
from ctdbpy.lab.clients.nfs import Caller, NfsHost
from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import StackSpec
from ctdbpy.lab.stack.domain import CONTROLLER, WORKGROUP
from tests.cluster.grant_seeds.clients import NfsClient, SmbClient

GROUPS = {"anna": ["sales"], "bert": ["sales"], "carl": ["sales", "audit"], "dora": ["audit"], "erik": []}
#: No command names hr or its only member. The member works as root in a share that sets Windows ACLs.
TEAMS, ADMIN = ("sales", "audit", "hr"), "hans"
ROOT = "/cluster/office"


@contextmanager
def new_office(samba=None, *, domain=False):
    """samba: the version of a stack. Only that has an NFS server which knows ACLs."""
    with ExitStack() as stack:
        bed = stack.enter_context(Bed(StackSpec(1, samba, domain=domain) if samba else 1, services=()))
        connection = stack.enter_context(bed.cluster.connect("n0"))
        machine = stack.enter_context(NfsHost(bed.lab, patience_s=120)) if samba else None
        yield Office(bed, Cluster(connection), machine)


class Office:
    def __init__(self, bed, cluster, machine):
        self.bed, self.cluster, self._machine = bed, cluster, machine
        self.has_nfs = machine is not None
        everybody = {**GROUPS, ADMIN: ["hr"]}
        if bed.spec.domain:
            script = [f"samba-tool group add {team}" for team in TEAMS]
            for user, teams in everybody.items():
                script.append(f"samba-tool user add {user} {PASSWORD}")
                script += [f"samba-tool group addmembers {team} {user}" for team in teams]
            bed.lab.shell(CONTROLLER, "\n".join(script))
        else:
            self.shell("\n".join(f"ctdbctl group add {team}" for team in TEAMS))
            for user, teams in everybody.items():
                options = "".join(f" --group {team}" for team in teams)
                self.shell(f"echo {PASSWORD} | ctdbctl user add {user} {options} --password-file -")
        self.shell(f"mkdir -m 755 {ROOT}")
        if self.has_nfs:
            bed.ctl(f"export add {ROOT} {CLIENT_NETWORK}")
            bed.wait_no_grace()
        self._callers = {user: self._find_caller(user) for user in GROUPS}

    def name(self, account):
        """A user or @group as commands know it."""
        sign = "@" if account.startswith("@") else ""
        return f"{sign}{WORKGROUP}\\{account.removeprefix('@')}" if self.bed.spec.domain else account

    def uid(self, user):
        return self._callers[user].uid

    def gid(self, team):
        return int(self.shell(f"getent group {shlex.quote(self.name(team))}").split(":")[2])

    def shell(self, script):
        return self.bed.lab.shell("n0", script)

    def path(self, share, inside=""):
        """Where this process finds a file of a share."""
        return self.bed.lab.path("n0", f"{ROOT}/{share}/{inside}")

    def smbcacls(self, share, path, *options):
        login = f"{self.name(ADMIN)}%{PASSWORD}"
        argv = ["smbcacls", "-s/dev/null", f"//{self.bed.addresses[0]}/{share}", path, "-U", login, *options]
        self.bed.lab.run("c0", argv, timeout_s=60)

    def client(self, user, protocol, share, umask=0o022):
        if protocol == "SMB":
            return SmbClient(self.bed, self.name(user), share)
        return NfsClient(self._machine, self.bed.addresses[0], ROOT, share, self._callers[user], umask)

    def _find_caller(self, user):
        name = shlex.quote(self.name(user))
        uid, gid, *gids = map(int, self.shell(f"id -u {name}; id -G {name}").split())
        return Caller(uid, gid, tuple(gids))
