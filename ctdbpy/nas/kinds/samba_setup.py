# SPDX-License-Identifier: GPL-3.0-or-later
"""The set-up of smb.conf: it is clustered, and uses the registry. The first share or password brings it.

A clustered Samba uses the cluster's databases, and no longer sees the host's own passwords, SIDs and
registry. A cluster of one node imports those. Any other refuses a host that has some, because it cannot merge
them.

A node stores how far its set-up has gone: the file, smbd, and winbindd. A rollback undoes just that much.
"""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import dataclass, replace
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.errors import ServiceError
from ctdbpy.nas.core.kind import Kind
from ctdbpy.nas.core.plan import Plan
from ctdbpy.nas.core.run import Run
from ctdbpy.nas.core.value import SAMBA, WINBIND, Switch
from ctdbpy.servers.facts.directories import reject_control_characters
from ctdbpy.servers.smb import password_sync
from ctdbpy.servers.smb.smb_conf import RESERVED, SambaConfiguration

#: What a set-up has changed. A node stores these words for a rollback.
_FILE: Final = "smb.conf"
_FILE_AND_SERVER: Final = "smb.conf and smbd"
_WITH_WINBIND: Final = "smb.conf, smbd and winbindd"


@dataclass(frozen=True, slots=True)
class SambaSetup(Switch):
    """Whether smb.conf is clustered and uses the registry.

    Attributes:
        netbios_name, registry_globals: See `smb.setup.configure_node`.
        imports: The only node brings the databases of its own Samba along, and gets them back at the end.
    """

    KIND = "samba"
    IS_BASIS = True
    script = SAMBA
    identity = "setup"

    is_on: bool = True
    netbios_name: str = ""
    registry_globals: bool = False
    imports: bool = False

    def __str__(self) -> str:
        return "the set-up of smb.conf"

    def check(self, old: SambaSetup | None = None) -> None:
        reject_control_characters(self.netbios_name, "use the name")


class SambaSetupKind(Kind):
    """Sets Samba up before its scripts start it, and undoes that after they have stopped it."""

    CLASSES = (SambaSetup,)
    SCOPE = SAMBA

    def render(self, run: Run) -> None:
        """Make smb.conf clustered. `ServiceKind` starts no smbd before that has succeeded."""
        if not has_samba(run):
            return
        for value in run.due(SambaSetup):
            if value.is_on:
                run.apply(value, _set_up)

    def apply(self, run: Run) -> None:
        """Undo a set-up that is turned off or rolled back, and check one that is in place.

        An entry that is merely gone undoes nothing: its database may have been lost.
        """
        if not has_samba(run):
            return
        for value in run.due(SambaSetup):
            if not value.is_on:
                run.apply(value, _undo_setup)
        for value in run.gone(SambaSetup):
            changed = run.to_revert(value)
            if changed:
                with run.host.cluster.locked():
                    run.host.clustering.remove_lines()
                _start_again(run, changed)
            run.record(value)
        if is_set_up(run) and not run.is_starting:
            configuration = run.host.samba.load()
            _allow_password_changes(run, configuration)
            _report_drift(run, configuration)
            _mirror_passwords(run, configuration)


def has_samba(run: Run) -> bool:
    """Whether Samba is installed. A node without public addresses may lack it."""
    return not run.host.scripts.missing_package(SAMBA)


def is_set_up(run: Run) -> bool:
    """Whether the set-up is wanted, and this node has done it."""
    return run.document.is_on(SambaSetup()) and not run.due(SambaSetup)


# -- planning ------------------------------------------------------------------------------------


def plan_setup(plan: Plan) -> bool:
    """Add the set-up to a change that needs Samba, unless all nodes have it. Raises ServiceError.

    Returns whether the cluster takes over a Samba that needs winbindd.
    """
    sambas = plan.facts.sambas
    key = SambaSetup().key
    old = plan.document.at(SambaSetup, key)
    asked = plan.wanted(SambaSetup).get(key) or old or SambaSetup()
    imported = _state_to_import(plan)
    if imported:
        asked = replace(asked, imports=True)
        plan.note(f"Samba keeps its SIDs, {imported}")
    elif old is not None:
        asked = replace(asked, imports=old.imports and old.is_on)

    registry = "has_registry_globals" if asked.registry_globals else "has_registry_shares"
    is_missing = not all(each["is_clustered"] and each.get(registry) for each in sambas)
    if is_missing or not plan.document.is_on(asked) or key in plan.changes:
        # Clients may know the name of a node that is clustered already.
        name = max(sambas, key=lambda each: each["is_clustered"])["netbios_name"]
        plan.put(replace(asked, is_on=True, netbios_name=name))
    if is_missing:
        plan.note("smb.conf now uses the cluster's registry (old file: smb.conf.before-ctdbpy)")
    return bool(imported) and (sambas[0].get("runs_winbind") or sambas[0]["is_member"])


def _state_to_import(plan: Plan) -> str:
    """What a stand-alone Samba brings along, in words. Raises ServiceError if that would be lost."""
    if plan.document.is_on(SambaSetup()):
        return ""  # The cluster's databases are newer than those of any host.
    is_only_node = len(plan.facts.nodes) + len(plan.facts.absent) == 1
    for pnn, check in plan.facts.nodes.items():
        samba = check["samba"]
        if samba is None:
            continue
        if samba.get("obstacle"):
            raise ServiceError(f"cannot make the Samba of node {pnn} clustered: {samba['obstacle']}")
        found = ", ".join(samba.get("own_state", ()))
        shares = set(map(str.lower, samba["sections"])).difference(RESERVED)
        if is_only_node and (found or (shares and not samba["is_clustered"])):
            return found or "shares"
        if found:
            raise ServiceError(
                f"cannot make the Samba of node {pnn} clustered: it would lose its {found}. Only a cluster "
                "of one node takes these over; see docs/start/one-server.md. To drop them, set "
                "'clustering = yes' in its smb.conf"
            )
    return ""


# -- applying ------------------------------------------------------------------------------------


def _set_up(run: Run, value: SambaSetup) -> str:
    """Make this node's Samba clustered. Returns what that has changed."""
    clustering = run.host.clustering
    if run.was_set_up_earlier(value) or run.host.scripts.is_skipped(SAMBA):
        return ""
    if _is_new(run, value) and not clustering.is_clustered():
        if value.imports:
            with_winbind = clustering.runs_winbind()
            clustering.take_over(value.netbios_name, with_winbind=with_winbind)
            return _WITH_WINBIND if with_winbind else _FILE_AND_SERVER
        run.begin([value], _FILE)

    with run.host.cluster.locked():
        if run.to_revert(value):
            clustering.remove_lines()
        is_changed = clustering.add_lines(value.netbios_name, registry_globals=value.registry_globals)
    # A reload cannot turn clustering on.
    if not run.is_starting and clustering.runs_standalone():
        run.begin([value], _FILE_AND_SERVER)
        clustering.end_standalone()
        return _FILE_AND_SERVER
    return _FILE if is_changed else ""


def _is_new(run: Run, value: SambaSetup) -> bool:
    """Whether a change that can still fail turns the set-up on."""
    entry = run.document.entries[value.key]
    was_on = entry.good is not None and SambaSetup.from_fields(entry.good).is_on
    return entry.is_proposed and not was_on


def _undo_setup(run: Run, value: SambaSetup) -> str:
    """Make this node's Samba stand-alone, with the cluster's databases if it has brought its own."""
    host = run.host
    gives_back = value.imports and host.clustering.is_clustered()
    if gives_back:
        with ExitStack() as undo:
            for script in filter(host.scripts.is_enabled, (SAMBA, WINBIND)):
                host.scripts.disable(script)
                undo.callback(host.scripts.enable, script, run.document)
            host.clustering.export_databases()
            undo.pop_all()
    with host.cluster.locked():
        if gives_back:
            host.clustering.make_standalone()
        while host.clustering.remove_lines():
            pass
    if not host.clustering.is_clustered():
        host.scripts.disable(SAMBA)
    _start_again(run, run.to_revert(value))
    return ""


def _start_again(run: Run, changed: str) -> None:
    """Start the daemons that a set-up has stopped before it was rolled back."""
    if changed in (_WITH_WINBIND, _FILE_AND_SERVER) and not run.is_starting:
        run.host.clustering.start_standalone(with_winbind=changed == _WITH_WINBIND)


def _allow_password_changes(run: Run, configuration: SambaConfiguration) -> None:
    """Override Debian's `unix password sync`, unless the administrator has put it into the registry."""
    host = run.host
    if not (password_sync.blocks_changes(configuration) and host.clustering.is_ours()):
        return
    with host.cluster.locked():
        if password_sync.PARAMETER not in host.registry.read()["global"]:
            host.registry.update({"global": {password_sync.PARAMETER: "no"}})


def _mirror_passwords(run: Run, configuration: SambaConfiguration) -> None:
    """Keep the passwords of the host's own Samba current, unless that one uses them at present."""
    value = run.document.find(SambaSetup())
    if value is not None and value.imports and configuration.value("global", "clustering") == "yes":
        run.host.clustering.mirror_passwords()


def _report_drift(run: Run, configuration: SambaConfiguration) -> None:
    """Report an smb.conf that has lost the set-up. The node does not undo an administrator's edit."""
    if run.host.scripts.is_skipped(SAMBA):
        return
    for name in ("clustering", "registry shares"):
        if configuration.value("global", name) != "yes":
            run.conditions.append(codes.SAMBA_NOT_SET_UP(parameter=name))
            return
