# SPDX-License-Identifier: GPL-3.0-or-later
"""Plans a whole change."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace

from ctdbpy.errors import ServiceError
from ctdbpy.services.nas import entries
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import SAMBA, WINBIND, SambaSetup, Service, Value
from ctdbpy.services.nas.planning import directories, exports, shares, targets
from ctdbpy.services.nas.planning.facts import Facts
from ctdbpy.services.nas.planning.plan import Plan, blaming


def plan_change(
    document: Document, facts: Facts, changes: Mapping[str, Value | None], scripts: Collection[str] = ()
) -> Plan:
    """scripts: the services that the change needs. Raises Refused and ServiceError."""
    plan = Plan(document, facts, dict(changes))
    for key, path in facts.views:
        with blaming(key):
            directories.require_shared(plan, key, path)
    shares.plan_shares(plan)
    exports.plan_exports(plan)
    targets.plan_targets(plan)
    _add_services(plan, scripts)
    if facts.views:
        plan.notes += [f"node {pnn} is out of service and was not checked" for pnn in facts.absent]
    return plan


def _add_services(plan: Plan, scripts: Collection[str]) -> None:
    """Add the entries that start the servers, unless all nodes have them."""
    states = plan.facts.sambas
    notes, document = plan.notes, plan.document
    if SAMBA in scripts and states:
        key = entries.key_of(SambaSetup())
        asked = plan.wanted(SambaSetup).get(key) or document.find(SambaSetup()) or SambaSetup()
        if found := _state_to_import(plan):
            asked = replace(asked, imports=True)
            notes.append(f"Samba keeps its SIDs, {found}")
            if states[0].get("runs_winbind") or states[0]["is_member"]:
                plan.changes[entries.key_of(Service(WINBIND))] = Service(WINBIND)
        elif old := document.find(asked):
            asked = replace(asked, imports=old.imports and old.is_on)
        registry = "has_registry_globals" if asked.registry_globals else "has_registry_shares"
        is_missing = not all(each["is_clustered"] and each.get(registry) for each in states)
        if is_missing or not document.is_on(SambaSetup()) or key in plan.changes:
            name = max(states, key=lambda each: each["is_clustered"])["netbios_name"]
            plan.changes[key] = replace(asked, is_on=True, netbios_name=name)
        if is_missing:
            notes.append("smb.conf now uses the cluster's registry (old file: smb.conf.before-ctdbpy)")
    for script in scripts:
        is_enabled = all(each["enabled"].get(script, True) for each in plan.facts.nodes.values())
        # A clustered smbd that an administrator runs by other means has clients, which a restart cuts off.
        is_foreign = script == SAMBA and all(
            each["is_enabled"] or (each["is_running"] and each["is_clustered"] and not each["was_standalone"])
            for each in states
        )
        is_wanted = document.is_on(Service(script))
        if (is_enabled and not is_wanted) or not (is_enabled or is_foreign):
            plan.changes[entries.key_of(Service(script))] = Service(script)
            notes += [] if is_enabled else [f"{script} is enabled"]


def _state_to_import(plan: Plan) -> str:
    """What a stand-alone Samba brings along, in words. Raises ServiceError if that would be lost."""
    if plan.document.is_on(SambaSetup()):
        return ""  # The cluster's databases are newer than those of any host.
    for pnn, samba in ((pnn, each["samba"]) for pnn, each in plan.facts.nodes.items() if each["samba"]):
        if obstacle := samba.get("obstacle"):
            raise ServiceError(f"cannot make the Samba of node {pnn} clustered: {obstacle}")
        found = ", ".join(samba.get("own_state", ()))
        has_shares = not samba["is_clustered"] and {*map(str.lower, samba["sections"])} - {*entries.RESERVED}
        if len(plan.facts.nodes) + len(plan.facts.absent) == 1 and (found or has_shares):
            return found or "shares"
        if found:
            raise ServiceError(
                f"cannot make the Samba of node {pnn} clustered: it would lose its {found}. Only a cluster "
                "of one node takes these over; see docs/start/one-server.md. To drop them, set "
                "'clustering = yes' in its smb.conf"
            )
    return ""
