# SPDX-License-Identifier: GPL-3.0-or-later
"""Takes a change through the stages of all kinds that precede its commit. `survey` does the I/O for it.

    ask                           the planning node collects the questions of all kinds
    answer                        each active node checks its own servers
    observe_directories, observe  the planning node looks at the file system
    plan_change                   decides from those facts alone

The facts can be outdated by the time of the commit. So a node can still refuse what the plan has accepted.
"""

from __future__ import annotations

from collections.abc import Collection

from ctdbpy.nas.core.facts import Facts, NodeCheck, Questions
from ctdbpy.nas.core.observation import Observation
from ctdbpy.nas.core.plan import Plan
from ctdbpy.nas.core.ports import Host
from ctdbpy.nas.core.refusal import blaming
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.entries import KINDS, SAMBA, Changes, SambaSetup, Service


def basis_of(scripts: Collection[str]) -> list[str]:
    """The keys of the entries that run these services."""
    keys = list(map(Service.key_for, scripts))
    if SAMBA in scripts:
        keys.append(SambaSetup().key)
    return keys


def needs_survey(changes: Changes, scripts: Collection[str]) -> bool:
    """Whether the nodes have to check a change. A removal must work even if their servers are broken."""
    return bool(scripts) or any(value.NEEDS_SURVEY for value in filter(None, changes.values()))


def ask(document: DesiredState, changes: Changes, scripts: Collection[str], *, is_strict: bool) -> Questions:
    """What all nodes have to check for a change that needs these services."""
    servers = {value.script for value in filter(None, changes.values())}
    questions = Questions(sorted(servers.union(scripts)), is_strict)
    for kind in KINDS:
        kind.ask(questions, document, changes)
    return questions


def answer(host: Host, changes: Changes, check: NodeCheck) -> None:
    """Check values of `Questions.others` on one node. Raises CtdbpyError."""
    for kind in KINDS:
        kind.answer(host, changes, check)


def observe_directories(observation: Observation, questions: Questions) -> None:
    """Add the facts of the host's directories that the nodes were asked about. Raises Refused."""
    for directory in questions.directories:
        if "share" not in directory:
            with blaming(directory["key"]):
                observation.directory(directory["path"])
    for path in questions.identified:
        observation.directory(path)


def observe(observation: Observation) -> None:
    """Add the facts that only some kinds need. Raises Refused."""
    for kind in KINDS:
        kind.observe(observation)


def plan_change(
    document: DesiredState, facts: Facts, changes: Changes, scripts: Collection[str] = ()
) -> Plan:
    """Plan a change that needs these services. Raises Refused and ServiceError."""
    plan = Plan(document, facts, dict(changes), scripts)
    for kind in KINDS:
        kind.plan(plan)
    if facts.views:
        for pnn in facts.absent:
            plan.note(f"node {pnn} is out of service and was not checked")
    return plan
