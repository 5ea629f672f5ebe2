# SPDX-License-Identifier: GPL-3.0-or-later
"""An administrator's command: the real stages from the questions to the commit, with the models' answers."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.nas.core.facts import Facts
from ctdbpy.nas.core.observation import Observation
from ctdbpy.nas.core.refusal import Refused
from ctdbpy.nas.entries import NFS, NODE, SAMBA, decode_changes
from ctdbpy.nas.kinds.account.kind import new_accounts, with_ids
from ctdbpy.nas.planning import planner
from tests.simulation.nas.models import GLOBAL_MODULE

ADDRESS = "10.78.0.201"
_LIMIT_S = 120


@dataclass
class Command:
    """edit: computes the changes from the document. revision: None as long as nothing is committed."""

    edit: Callable
    changes: dict = field(default_factory=dict)
    revision: int | None = None
    refusal: str = ""

    def run(self, node):
        """Like `admin.nas.change`, up to the commit. The nodes have to finish without the command."""
        clock = node.world.clock
        deadline_s = clock.now_s + _LIMIT_S
        try:
            while not self._try(node):
                if clock.now_s > deadline_s:
                    raise ServiceError("an earlier change has not settled")
                clock.current.sleep(1)
        except (CtdbpyError, Refused) as error:
            self.refusal = str(error)
            node.world.say(f"node {node.pnn}: the command is refused: {error}")

    def _try(self, node):
        cluster = node.host.cluster
        document = cluster.read()
        changes = self.changes = self.edit(document)
        added = [value for key, value in changes.items() if value and not document.value(key)]
        scripts = sorted({value.script for value in added} - {NODE})
        basis = planner.basis_of(scripts)
        if document.blocking_revision(changes, basis) is not None:
            return False
        steps = {}
        if planner.needs_survey(changes, scripts):
            plan = _survey(node, cluster.read(), changes, scripts)
            changes, steps = plan.changes, plan.steps
        expected = {key: document.revision_of(key) for key in (*changes, *basis)}
        with cluster.transaction() as latest:
            if latest.has_revisions(expected):
                self.revision = latest.propose(changes, steps=steps)
                asked = {key: value and value.to_fields() for key, value in self.changes.items()}
                node.world.say(f"node {node.pnn}: REVISION {self.revision} is {asked}")
        return self.revision is not None


def _survey(node, document, changes, scripts):
    world = node.world
    if new_accounts(document, changes):
        changes = {**changes, **with_ids(document, changes, used=[])}
    questions = planner.ask(document, changes, scripts, is_strict=True)
    answers = {pnn: _answer(world.nodes[pnn], node, questions) for pnn in world.active()}
    absent = [each.pnn for each in world.nodes if not each.is_up]
    facts = Facts(node.pnn, answers, str(world.random.random()), absent)
    facts.add_views(questions.directories)
    observation = Observation(document, changes, facts, node.host.storage)
    planner.observe_directories(observation, questions)
    planner.observe(observation)
    if SAMBA in questions.servers:
        facts.configuration = node.host.samba.load()
    return planner.plan_change(document, facts, changes, scripts)


def _answer(node, asking, questions):
    """What `inspection.check` returns on a node."""
    host = node.host
    known = {name: int(row[2]) for name, row in host.accounts.rows("passwd").items()}
    known |= {f"@{name}": int(row[2]) for name, row in host.accounts.rows("group").items()}
    for names in (*questions.names.values(), *questions.grantees.values()):
        if not known.keys() >= set(names):
            raise ServiceError(f"node {node.pnn} does not know all of {names}")
    check = {
        "samba": _samba_state(node) if SAMBA in questions.servers else None,
        "nfs": _nfs_state(node) if NFS in questions.servers else None,
        "enabled": {script: host.scripts.is_enabled(script) for script in questions.servers},
        "views": [_view(node, asking, each["path"]) for each in questions.directories],
        "default_groups": {"share": "users", "export": "users"},
        "addresses": [ADDRESS],
        "handles": "",
        "ids": known,
        "file_ids": {},
        "refusal": None,
    }
    planner.answer(host, decode_changes(questions.others), check)
    return check


def _view(node, asking, path):
    storage = node.host.storage
    return {
        "exists": path in storage.files,
        "has_marker": storage.files is asking.host.storage.files,
        "is_local": not storage.is_mounted,
        "is_fuse": False,
        "inode": 1,
        "device": node.pnn,
        "fsname": "cluster",
        "fsid": 1,
        "ids": [-1, 100],
    }


def _samba_state(node):
    samba = node.host.samba
    if samba.sections() is None:
        raise ServiceError(f"node {node.pnn} cannot load smb.conf")
    return {
        **dict.fromkeys(("is_clustered", "was_standalone", "has_registry_shares"), samba.has_lines),
        "has_fileid_module": True,
        "is_member": False,
        "is_enabled": node.host.scripts.is_enabled(SAMBA),
        "is_running": node.runs(SAMBA),
        "netbios_name": "NAS",
        "sections": list(samba.sections()),
        "modules": [GLOBAL_MODULE, "acl_xattr", "streams_xattr", "fileid"],
    }


def _nfs_state(node):
    return {
        "is_ganesha": True,
        "is_installed": True,
        "is_enabled": node.host.scripts.is_enabled(NFS),
        "why_not_forward": "",
        "versions": [3, 4],
        "by_hand": [],
    }
