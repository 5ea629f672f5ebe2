# SPDX-License-Identifier: GPL-3.0-or-later
"""Services: the event scripts that all nodes run. The first entry for a server brings its script along.

An entry that is off disables its script. An entry that is merely gone does not, unless it was rolled back: a
lost or restored database must not stop the servers.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.errors import InvalidArgument, ServiceError
from ctdbpy.nas.core.kind import EVERYTHING, Kind
from ctdbpy.nas.core.plan import Plan
from ctdbpy.nas.core.ports import Scripts
from ctdbpy.nas.core.run import Run
from ctdbpy.nas.core.state import Phase
from ctdbpy.nas.core.value import SAMBA, WINBIND, Switch
from ctdbpy.nas.kinds import samba_setup
from ctdbpy.nas.kinds.samba_setup import SambaSetup

#: The scripts that one node is not to run, although the document names them.
SKIP_OPTION: Final = "CTDB_SKIP_SERVICES"
#: A node stores this word for a rollback.
_ENABLED: Final = "enabled"


@dataclass(frozen=True, slots=True)
class Service(Switch):
    """Whether all nodes run an event script."""

    KIND = "service"
    IS_BASIS = True

    script: str
    is_on: bool = True

    @classmethod
    def script_for(cls, identity: str) -> str:
        return identity

    @property
    def identity(self) -> str:
        return self.script

    def __str__(self) -> str:
        return f"the service {self.script}"

    def check(self, old: Service | None = None) -> None:
        # The scripts below 11 belong to the node itself.
        if not re.fullmatch(r"(1[1-9]|[2-9]\d)\.[\w-]{1,60}", self.script, re.ASCII):
            raise InvalidArgument(f"cannot use {self.script!r} as a service: see 'ctdbctl script list'")


class ServiceKind(Kind):
    """Starts and stops the servers, between the `render` and the `apply` of the other kinds."""

    CLASSES = (Service,)
    SCOPE = EVERYTHING

    def plan(self, plan: Plan) -> None:
        """Add the entries that start the servers, unless all nodes have them."""
        if SAMBA in plan.scripts and plan.facts.sambas:
            needs_winbind = samba_setup.plan_setup(plan)
            if needs_winbind:
                plan.put(Service(WINBIND))
        for script in plan.scripts:
            if all(check["enabled"].get(script, True) for check in plan.facts.nodes.values()):
                if not plan.document.is_on(Service(script)):
                    plan.put(Service(script))
            elif script != SAMBA or not _has_foreign_smbd(plan):
                plan.put(Service(script))
                plan.note(f"{script} is enabled")

    def render(self, run: Run) -> None:
        """Enable and disable scripts. One that was disabled by hand later stays so, and is reported."""
        scripts = run.host.scripts
        for service in reversed(run.gone(Service)):
            if service.is_on and run.to_revert(service):
                scripts.take_back(service.script)
            run.record(service)
        for service in run.document.values(Service):
            if not (run.is_applied(service) or _waits_for_setup(run, service)):
                run.apply(service, _turn_on if service.is_on else _turn_off)
            if run.is_applied(service) and service.is_on and _is_missed(scripts, service.script):
                run.conditions.append(codes.SERVICE_DISABLED(script=service.script, option=SKIP_OPTION))


def require_server(scripts: Scripts, script: str) -> bool:
    """Whether this node is to run a script. Raises ServiceError if it lacks the server, but has addresses."""
    if scripts.is_skipped(script):
        return False
    package = scripts.missing_package(script)
    if package and scripts.has_public_addresses():
        raise ServiceError(f"cannot run {script}: install {package}")
    return not package


def _has_foreign_smbd(plan: Plan) -> bool:
    """Whether the nodes without 50.samba run a clustered smbd by other means, which a restart would harm."""
    for samba in plan.facts.sambas:
        is_foreign = samba["is_running"] and samba["is_clustered"] and not samba["was_standalone"]
        if not (samba["is_enabled"] or is_foreign):
            return False
    return True


def _waits_for_setup(run: Run, service: Service) -> bool:
    """Whether smb.conf is not clustered yet. Such an smbd would not see the locks of the others."""
    if service.script not in (WINBIND, SAMBA) or not samba_setup.has_samba(run):
        return False
    return run.document.is_on(SambaSetup()) and not samba_setup.is_set_up(run)


def _turn_on(run: Run, service: Service) -> str:
    """Enable a script. Returns a word if a rollback has to disable it again."""
    scripts = run.host.scripts
    if run.was_set_up_earlier(service) or not require_server(scripts, service.script):
        return ""
    changed = ""
    # If a refused change has enabled it, and this node has missed the rollback, this change takes its place.
    if not scripts.is_enabled(service.script) or (
        run.to_revert(service) and service.key in run.document.proposed()
    ):
        changed = _ENABLED
        run.begin([service], changed)
    scripts.enable(service.script, run.document)
    return changed


def _turn_off(run: Run, service: Service) -> str:
    """Disable a script. A rollback leaves it enabled unless the refused change has enabled it."""
    was_refused = any(service.key in each.keys for each in run.document.failures)
    is_rollback = was_refused and run.document.entries[service.key].phase == Phase.FINAL
    if run.to_revert(service):
        run.host.scripts.take_back(service.script)
    elif not is_rollback:
        run.host.scripts.disable(service.script)
    return ""


def _is_missed(scripts: Scripts, script: str) -> bool:
    """Whether clients can be sent to this node, although it does not run the script."""
    return not (scripts.is_enabled(script) or scripts.is_skipped(script)) and scripts.has_public_addresses()
