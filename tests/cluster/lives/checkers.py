# SPDX-License-Identifier: GPL-3.0-or-later
"""Asks SMB clients, the network and the hosts' own tools whether the model holds. It never asks ctdbctl.

The calling thread has to be in the client's network.
"""

from __future__ import annotations

import re
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

from ctdbpy.errors import LabError
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.arp_watch import Watch, longest_double_s
from ctdbpy.lab.services import PASSWORD
from tests.cluster.lives.hosts import CLIENT
from tests.cluster.lives.model import Failure, Right

#: No step changes this user and this share. In each share, the user owns the file `FILE`.
OWNER, HOME, FILE = "owner", "home", "file"
_TIMEOUT_S, _CONNECT_TIMEOUT_S = 5, 0.5
_ARP_INTERVAL_S = 0.25
_ACCESS_DENIED, _BAD_NETWORK_NAME = 0xC0000022, 0xC00000CC
#: LOGON_FAILURE and ACCOUNT_DISABLED.
_LOGIN_REFUSED = (0xC000006D, 0xC0000072)


class Checkers:
    """A method returns what does not work yet, and raises `Failure` for what may never happen."""

    def __init__(self, life):
        self._life, self._lab = life, life.hosts.lab
        self._watch = Watch(self._lab, CLIENT, life.cluster.addresses, _ARP_INTERVAL_S)
        #: For each uid, gid and SID that was ever seen: its account.
        self._owners = {}

    def write(self, address, share=HOME):
        """Have smbclient write the share's file, and read it again."""
        try:
            # smbclient would not notice for 5 s that the address has moved.
            socket.create_connection((address, smb.PORT), _CONNECT_TIMEOUT_S).close()
        except OSError as error:
            return [f"cannot connect to {address}: {error}"]
        login = f"{self._life.account(OWNER)}%{PASSWORD}"
        orders = f"put /etc/hostname {FILE}; get {FILE} -"
        argv = ["timeout", str(2 * _TIMEOUT_S), "smbclient", "-s", "/dev/null", f"//{address}/{share}"]
        done = self._lab.run(CLIENT, [*argv, "-U", login, "-c", orders], timeout_s=60, check=False)
        if done.returncode == 0 and f"{CLIENT}\n" in done.stdout:
            return []
        return [f"smbclient cannot write at {address}: {(done.stdout + done.stderr).strip() or 'no answer'}"]

    def service(self):
        """Clients can write at all public addresses whose site has a node."""
        for address in self._life.cluster.served_addresses:
            if problems := self.write(address):
                return problems
        return []

    def no_service(self):
        """No client can write."""
        addresses = list(self._life.cluster.addresses)
        with ThreadPoolExecutor() as pool:
            granted = list(pool.map(self._opens_alone, addresses))
        return ["a client writes without a quorum"] if any(granted) else []

    def one_brain(self):
        """No public address was on two hosts, and a file that is open exclusively opens at no other host."""
        cluster, answers = self._life.cluster, self._watch.new_answers()
        for address in cluster.addresses:
            if longest_double_s(answers, address, interval_s=_ARP_INTERVAL_S) > _ARP_INTERVAL_S:
                raise Failure(f"split brain: two hosts have answered for {address}")
        hosts = [host for host in (*cluster.nodes, *sorted(cluster.removed)) if host not in cluster.off]
        addresses = [self._lab.address(host) for host in hosts]
        with ExitStack() as held, ThreadPoolExecutor() as pool:
            granted = list(pool.map(lambda address: self._open(address, held), addresses))
            # A holder may have lost its session before the next one came.
            holders = [host for host, each in zip(hosts, granted, strict=True) if each and _writes(*each)]
        if len(holders) > 1:
            raise Failure(f"split brain: {' and '.join(holders)} have granted one file exclusively")
        if removed := cluster.removed.intersection(holders):
            raise Failure(f"split brain: the removed host {min(removed)} serves")

    def rights(self, address):
        """All users have the rights of the model on all shares, also those that are gone."""
        life, problems = self._life, []
        for name in life.passwords:
            try:
                found = self._try_shares(address, name)
            except (LabError, OSError) as error:
                return [f"{name} gets an error at {address}: {error}"]
            for share, got in found.items():
                if name not in life.access.users and got is Right.NONE:
                    continue  # Debian's smb.conf makes an unknown user a guest.
                listed = life.access.right(name, life.access.shares.get(share, {}))
                # After a restore the lists are as in the backup, and the files' permissions are not.
                least = min(listed, life.access.right(name, life.permissions[share]))
                if not least <= got <= listed:
                    problems.append(f"{name} has {got.name} on {share} at {address}, not {listed.name}")
        return problems

    def node_list(self, host):
        """Upstream's tool lists the nodes of the model."""
        expected = sorted(map(self._life.hosts.private, self._life.cluster.nodes))
        listed = sorted(re.findall(r"^pnn:\d+ (\S+)", self._ask(host, "ctdb", "status"), re.MULTILINE))
        return [] if listed == expected else [f"{host} has the nodes {listed}, not {expected}"]

    def nodes(self):
        """Each node that runs has the ids, the nodes and the rights of the model."""
        hosts = self._life.cluster.up
        with ThreadPoolExecutor() as pool:
            jobs = [pool.submit(self.ids), *(pool.submit(self.node_list, host) for host in hosts)]
            jobs += [pool.submit(self.rights, self._lab.address(host)) for host in hosts]
        return [problem for job in jobs for problem in job.result()]

    def ids(self):
        """Each node knows each account, by ids that no other account has ever had."""
        life, problems = self._life, []
        users = [life.account(name) for name in life.access.users]
        groups = [life.account(name)[1:] for name in life.access.groups]
        for host in life.cluster.up:
            for kind, table, names in (("uid", "passwd", users), ("gid", "group", groups)):
                lines = self._ask(host, "getent", table, *names).splitlines() if names else []
                if len(lines) != len(names):
                    problems.append(f"{host} has only these of {names}: {lines}")
                for name, _password, number, *_rest in (line.split(":") for line in lines):
                    self._note(kind, number, name)
        if not life.has_domain:
            listing = self._ask(life.cluster.voters_up[0], "pdbedit", "-Lv")
            for name, sid in re.findall(r"(?s)Unix username: +(\S+).*?User SID: +(\S+)", listing):
                self._note("SID", sid, name)
        return problems

    def _ask(self, host, *argv):
        return self._lab.run(host, ["timeout", "20", *argv], timeout_s=60, check=False).stdout

    def _note(self, kind, value, name):
        owner = self._owners.setdefault((kind, value), name)
        if owner != name:
            raise Failure(f"the {kind} {value} has two owners: {owner} and {name}")
        for (other_kind, other_value), other in self._owners.items():
            if (other_kind, other) == (kind, name) and other_value != value:
                raise Failure(f"{name} has the {kind}s {other_value} and {value}")

    def _connect(self, address, share, name):
        life = self._life
        user = life.access.users.get(name)
        password = user.password if user else life.passwords[name]
        return smb.SmbConnection(
            address, share, life.account(name), password, connect_timeout_s=2, timeout_s=_TIMEOUT_S
        )

    def _open(self, address, held):
        """A connection and its exclusive handle, or None."""
        try:
            connection = held.enter_context(closing(self._connect(address, HOME, OWNER)))
            request = smb.create("exclusive", smb.READ_AND_WRITE, smb.OPEN_IF, sharing=0)
            return connection, connection.call(request).handle
        except (LabError, OSError):
            return None

    def _opens_alone(self, address):
        with ExitStack() as held:
            return self._open(address, held) is not None

    def _try_shares(self, address, name):
        shares = self._life.permissions
        try:
            connection = self._connect(address, "", name)
        except smb.SmbError as error:
            if error.status not in _LOGIN_REFUSED:
                raise
            return dict.fromkeys(shares, Right.NO_LOGIN)
        with closing(connection):
            self._life.counts["rights tried"] += len(shares)
            return {share: _try_share(connection, share) for share in shares}


def _try_share(connection, share):
    right = Right.NONE
    try:
        connection.connect_tree(share)
        for access, proven in ((smb.READ, Right.READ), (smb.READ_AND_WRITE, Right.WRITE)):
            connection.call(smb.close(connection.call(smb.create(FILE, access, smb.OPEN)).handle))
            right = proven
    except smb.SmbError as error:
        if error.status not in (_ACCESS_DENIED, _BAD_NETWORK_NAME):
            raise
    return right


def _writes(connection, handle):
    try:
        connection.call(smb.write(handle, 0, b"."))
    except (LabError, OSError):
        return False
    return True
