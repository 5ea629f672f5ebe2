# SPDX-License-Identifier: GPL-3.0-or-later
"""Collects the facts for a change from all active nodes, and has it planned.

It writes only marker files and scratch directories. This is one node action, so that these are removed even
if the command dies.
"""

from __future__ import annotations

import secrets
import shutil
from collections.abc import Collection
from contextlib import ExitStack, suppress
from typing import TypedDict

from ctdbpy.client.connection import Connection
from ctdbpy.client.names import node_sites
from ctdbpy.client.nodes import Cluster, absent, active
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.nas import store
from ctdbpy.nas.core.facts import Directory, Facts, Questions
from ctdbpy.nas.core.observation import Observation
from ctdbpy.nas.core.plan import Plan
from ctdbpy.nas.core.refusal import Refusal, Refused, blaming, to_refusal
from ctdbpy.nas.core.steps import Step
from ctdbpy.nas.core.value import ServedDirectory
from ctdbpy.nas.document import Document
from ctdbpy.nas.domain import domain_names
from ctdbpy.nas.entries import SAMBA, Fields, Share, decode_changes, encode_changes, select
from ctdbpy.nas.hosts.observer import HostObserver
from ctdbpy.nas.kinds.share import identities
from ctdbpy.nas.planning import inspection, new_accounts, planner
from ctdbpy.nas.subject import CHECK_NODE
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.node_actions import require_all, run_on_nodes
from ctdbpy.servers.facts.domain_accounts import KnownAccounts
from ctdbpy.servers.nfs.locking import nlm_forwarding
from ctdbpy.servers.smb import accounts, direct_shares, file_ids, setup
from ctdbpy.servers.storage import direct_directory, locations, shared_directory
from ctdbpy.servers.storage.cephfs_sessions import Sessions
from ctdbpy.wire.constants import NodeFlag


class Planned(TypedDict, total=False):
    """A refusal, or else the fields of a `core.plan.Plan`."""

    refusal: Refusal
    changes: dict[str, Fields | None]
    steps: dict[str, list[Step]]
    used_ids: list[int]
    notes: list[str]
    directory_notes: list[str]
    warnings: list[str]
    handles: str


def plan(node: Node, *, changes: dict[str, Fields | None], scripts: list[str], is_strict: bool) -> Planned:
    """Plan a change, or refuse it.

    Args:
        scripts: The services that the change needs.
        is_strict: A directory that has files must have its owner and group already.
    """
    try:
        document = store.read(node)
        values = decode_changes(changes)
        with Sessions() as sessions:
            with store.connect(node) as connection:
                values.update(new_accounts.plan(node, connection, document, values))
                questions = planner.ask(document, values, scripts, is_strict=is_strict)
                facts = _ask_nodes(connection, questions, sessions)
            _observe_here(node, Observation(document, values, facts, HostObserver(node, sessions)), questions)
        found = planner.plan_change(document, facts, values, scripts)
    except Refused as refused:
        return Planned(refusal=refused.refusal)
    except CtdbpyError as error:
        return Planned(refusal=to_refusal(error))
    return Planned(
        changes=encode_changes(found.changes),
        steps=found.steps,
        used_ids=found.used_ids,
        notes=found.notes,
        directory_notes=found.directory_notes,
        warnings=found.warnings,
        handles=found.handles,
    )


def rehearse(node: Node, shares: list[Share]) -> Plan:
    """Plan the first shares of a single node before its daemon runs. Raises CtdbpyError."""
    document = Document()
    changes = {share.key: share for share in shares}
    questions = planner.ask(document, changes, [SAMBA], is_strict=True)
    try:
        with Sessions() as sessions:
            with ExitStack() as markers:
                token = _mark(questions.directories, sessions, markers)
                check = inspection.check(
                    node,
                    servers=[SAMBA],
                    directories=questions.directories,
                    token=token,
                    names={},
                    others={},
                )
            facts = Facts(0, {0: check}, secrets.token_hex(16))
            facts.add_views(questions.directories)
            _observe_here(
                node, Observation(document, changes, facts, HostObserver(node, sessions)), questions
            )
        return planner.plan_change(document, facts, changes, [SAMBA])
    except Refused as refused:
        raise ServiceError(str(refused)) from None


def _ask_nodes(connection: Connection, questions: Questions, sessions: Sessions) -> Facts:
    """The answers of all active nodes. Raises Refused if one refuses, and ClientError if one is silent."""
    cluster = Cluster(connection)
    # If all nodes refuse, the administrator reads the reason of this one.
    asked = sorted(active(cluster.nodes()), key=lambda pnn: pnn != connection.pnn)
    with ExitStack() as markers:
        results, errors = run_on_nodes(
            connection,
            asked,
            CHECK_NODE,
            servers=questions.servers,
            directories=questions.directories,
            token=_mark(questions.directories, sessions, markers),
            names=questions.names,
            others=questions.others,
            identified=questions.identified,
            options=questions.options,
            grantees=questions.grantees,
        )
    # A node that was lost while it was asked counts like one that was off before.
    nodes = cluster.nodes()
    for pnn in set(absent(nodes)) - {connection.pnn}:
        errors.pop(pnn, None)
    facts = Facts(connection.pnn, require_all((results, errors)), secrets.token_hex(16), absent(nodes))
    facts.add_views(questions.directories)

    starts_nfs = any(check["nfs"] and not check["nfs"]["is_enabled"] for check in facts.nodes.values())
    if starts_nfs:
        hosts = {node.pnn: node.address.host for node in nodes if not node.flags & NodeFlag.DELETED}
        reason = nlm_forwarding.why_not_between(hosts)
        sites = node_sites(connection)
        near = [host for pnn, host in hosts.items() if sites.get(pnn) == sites.get(connection.pnn)]
        facts.why_not_forward = reason or nlm_forwarding.why_not_on_link(near)
        if not facts.why_not_forward and (routed := nlm_forwarding.why_not_on_link(hosts.values())):
            facts.forwarding_limit = f"{routed}, so {nlm_forwarding.REFUSAL_NOTE}"
    return facts


def _mark(directories: list[Directory], sessions: Sessions, markers: ExitStack) -> int:
    """Put a marker file at each directory until the stack ends. Returns the token by which nodes find it."""
    token = secrets.randbits(48)
    defaults = inspection.global_parameters(directories)
    for directory in directories:
        with blaming(directory["key"]):
            location = inspection.location_of(directory, defaults)
            if location is None:
                shared_directory.mark(directory["path"], token, markers)
            else:
                direct_directory.mark(sessions, location, token, markers)
    return token


def _observe_here(node: Node, observation: Observation, questions: Questions) -> None:
    """Add the facts for which one node's view is enough."""
    planner.observe_directories(observation, questions)
    _observe_served(node, observation, questions)
    if observation.facts.is_member:
        with suppress(ServiceError):  # The plan refuses a share that needs them.
            observation.facts.domain_admins = accounts.domain_admins().sid
        _observe_accounts(node, observation, questions.coming)
    planner.observe(observation)


def _observe_accounts(node: Node, observation: Observation, coming: Collection[str]) -> None:
    """Look up the names of shares that have new ones. Without a controller, these get their SIDs later.

    coming: the local accounts that the change adds.
    """
    shares = select(Share, observation.changes).values()
    if not (shares and domain_names.has_sids(node)):
        return
    new = [each for each in shares if identities.new_entries(each, observation.document.find(each))]
    try:
        known = domain_names.look_up(new, setup.current_configuration(node))
    except ServiceError as error:
        known = KnownAccounts(error=str(error))
    for name in coming:
        known.sids.pop(name.casefold(), None)
    observation.facts.accounts = known


def _observe_served(node: Node, observation: Observation, questions: Questions) -> None:
    """Find what Samba serves already, if the change brings a directory that has to fit beside that."""
    facts = observation.facts
    served = select(ServedDirectory, observation.changes)
    has_direct = any(value.client for value in served.values())
    has_new_files = questions.identified or any(each["key"] in served for each in questions.directories)
    if (has_new_files or has_direct) and shutil.which("smbd"):
        facts.configuration = setup.current_configuration(node)
    if not has_new_files:
        return
    mounts = map(shared_directory.mount_of, facts.directories)
    facts.file_systems = file_ids.compare(facts.configuration, mounts)
    if has_direct or facts.configuration.direct_shares():
        facts.mounted = direct_shares.locate_mounted(facts.configuration)
        for path, directory in facts.directories.items():
            directory.contents = locations.all_within(path)
