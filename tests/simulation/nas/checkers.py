# SPDX-License-Identifier: GPL-3.0-or-later
"""What has to hold, judged from the commands and from what the models serve. None of this asks a kind.

converges     Without faults, all nodes come to rest, and serve what the accepted commands have asked for.
leftover      A refused change leaves nothing: no entry, no server, no permissions, no file on a node's disk.
bystander     An entry that no command touches keeps serving, and keeps its clients.
irreversible  The command that takes a change back is accepted, and has its effect.
"""

from __future__ import annotations

from ctdbpy.nas.entries import SambaSetup, Service
from ctdbpy.servers.smb.smb_conf import split_list
from tests.simulation.nas.models import GLOBAL_MODULE
from tests.simulation.nas.world import MONITOR_INTERVAL_S

#: If the node that tries a share dies, another one notices a broken configuration at its next health check.
_OUTAGE_MAX_S = 2 * MONITOR_INTERVAL_S

#: By kind, what clients are to see of a value.
_APPEARANCE = {
    "share": lambda share: (share.comment, share.read_only, sorted([*share.allow, *share.write])),
    "export": lambda export: export.clients,
    "target": lambda target: sorted(lun.number for lun in target.luns),
    "user": lambda user: user.groups,
    "group": lambda _group: (),
}


def appearance(values):
    """By key, what clients are to see of these values."""
    return {key: _APPEARANCE[value.KIND](value) for key, value in values.items() if value}


def served_by(node):
    """By key, what clients see of a node."""
    host = node.host
    found = {}
    for name, section in host.samba.served().items():
        found[f"share/{name.lower()}"] = of_section(section)
    for path, row in host.nfs.served.items():
        found[f"export/{path}"] = row["clients"]
    for name, luns in host.iscsi.served.items():
        found[f"target/{name}"] = sorted(luns)
    return found | of_accounts(host.accounts.texts["passwd"], host.accounts.texts["group"])


def of_section(section):
    is_read_only = section.get("read only", "yes").lower() == "yes"
    return section.get("comment", ""), is_read_only, sorted(split_list(section.get("valid users", "")))


def of_accounts(passwd, group):
    """The accounts in these files whose ids are the cluster's."""

    def ours(text):
        rows = (line.split(":") for line in text.splitlines())
        return [row for row in rows if int(row[2]) >= 70000]

    found = {f"group/{row[0]}": () for row in ours(group)}
    for name, *_ in ours(passwd):
        found[f"user/{name}"] = sorted(row[0] for row in ours(group) if name in row[3].split(","))
    return found


class Checker:
    """Follows the commands of one round after another.

    Attributes:
        accepted: By key, the value of the last command that no node has refused.
        refused: The keys whose last command in this round was refused.
    """

    def __init__(self, world):
        self._world = world
        self.accepted = {}
        self.refused = set()
        self.begin([])

    def begin(self, commands):
        """Connect a client to each share and for each user, before these commands start."""
        self._commands = commands
        self._before = appearance(self.accepted)
        self._files = dict(self._world.files)
        self._world.last_crash_s = None
        self._steady = [node for node in self._world.nodes if node.has_started]
        for node in self._steady:
            node.host.samba.connected = set(node.host.samba.served())
            node.host.accounts.sessions = self._uids(node)
        self._world.passwords |= {value.name for value in self.accepted.values() if value.KIND == "user"}

    def check_bystanders(self):
        """Call this whenever a process has given way."""
        world = self._world
        touched = {key for command in self._commands for key in command.changes}
        self._steady = [node for node in self._steady if node.has_started]
        is_recovering = (
            world.last_crash_s is not None and world.clock.now_s < world.last_crash_s + _OUTAGE_MAX_S
        )
        for node in self._steady:
            served = served_by(node)
            # Only Samba can tell whether it loads a share, so new clients are refused during that trial.
            is_trial = node.host.samba.sections() is None and (world.is_locked() or is_recovering)
            for key in sorted(self._before.keys() - touched):
                if key.startswith("share/"):
                    is_connected = self.accepted[key].name in node.host.samba.connected
                    assert is_connected, f"bystander: node {node.pnn} has disconnected the clients of {key}"
                    if is_trial:
                        continue
                assert served.get(key) == self._before[key], f"bystander: node {node.pnn} lacks {key}"

    def check_rest(self, name):
        """Call this when the world is idle. name: the checker to blame for an accepted change."""
        document = self._world.document()
        self._account_for_commands(document)
        assert not document.under_way(), f"{name}: {sorted(document.under_way())} never settle"
        wanted = appearance(self.accepted)
        for node in self._world.nodes:
            served = served_by(node)
            for key in sorted(wanted | served):
                blamed = "leftover" if key in self.refused else name
                found = served.get(key)
                assert found == wanted.get(key), f"{blamed}: node {node.pnn} has {key} as {found}"
            assert not node.conditions, f"{name}: node {node.pnn} reports {node.conditions[0]}"
            self._check_shares(node, name)
            self._check_accounts(node, name)
            self._check_host(node, document)
        self._check_permissions(document)

    def _account_for_commands(self, document):
        self.refused = set()
        for command in sorted(self._commands, key=lambda each: each.revision or 0):
            for key, value in command.changes.items():
                if command.revision is None or document.has_failed(key, command.revision):
                    self.refused.add(key)
                    continue
                self.refused.discard(key)
                self.accepted.pop(key, None)
                if value is not None:
                    self.accepted[key] = value

    def _check_shares(self, node, name):
        samba = node.host.samba
        assert samba.connected <= samba.served().keys(), f"{name}: a removed share keeps its clients"
        for share, section in samba.served().items():
            modules = split_list(section["vfs objects"])
            assert {GLOBAL_MODULE, "fileid"} <= set(modules), f"{name}: {share} has only {modules}"
            assert section["path"] in self._world.files, f"{name}: {share} has no directory"

    def _check_accounts(self, node, name):
        accounts, first = node.host.accounts, self._world.nodes[0].host.accounts
        for file, secret in (("passwd", "shadow"), ("group", "gshadow")):
            ids = [{each: row[2] for each, row in host.rows(file).items()} for host in (accounts, first)]
            assert ids[0] == ids[1], f"{name}: the ids differ between the nodes: {ids}"
            assert accounts.rows(secret).keys() == ids[0].keys(), f"{name}: {secret} does not fit {file}"
        users = accounts.rows("passwd").keys()
        members = {
            member for row in accounts.rows("group").values() for member in row[3].split(",") if member
        }
        assert members <= users, f"{name}: a removed user stays in a group"
        assert accounts.sessions <= self._uids(node), f"{name}: a removed user keeps a session"
        assert self._world.passwords <= users, f"{name}: a removed user keeps a password"

    def _check_host(self, node, document):
        host = node.host
        wanted = {service.script for service in document.values(Service) if service.is_on}
        assert wanted <= host.scripts.enabled, f"converges: node {node.pnn} lacks one of {wanted}"
        assert wanted == host.scripts.enabled, (
            f"leftover: node {node.pnn} runs {host.scripts.enabled - wanted}"
        )
        assert host.samba.has_lines == document.is_on(SambaSetup()), f"leftover: smb.conf of node {node.pnn}"
        assert not host.storage.own_disk, f"leftover: node {node.pnn} has written below its absent mount"

    def _check_permissions(self, document):
        """A directory has its permissions back, unless the command is told that it has not."""
        excused = {key for each in document.failures if "taking it back" in each.error for key in each.keys}
        values = [value for command in self._commands for value in command.changes.values() if value]
        paths = [path for value in values for path in value.paths]
        keys = [value.key for value in values]
        for value in values:
            if value.key in self.refused - excused and value.KIND in ("share", "export"):
                before, now = self._files.get(value.path), self._world.files.get(value.path)
                is_alone = paths.count(value.path) == keys.count(value.key) == 1
                assert not is_alone or before in (None, now), f"leftover: {value.path} has other permissions"

    def _uids(self, node):
        return {int(row[2]) for row in node.host.accounts.rows("passwd").values() if int(row[2]) >= 70000}
