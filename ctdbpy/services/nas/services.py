# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes this node run the event scripts that the document names."""

from __future__ import annotations

import shutil
from contextlib import suppress
from functools import partial
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.services.domain import membership
from ctdbpy.services.domain import node as domain
from ctdbpy.services.nas import entries
from ctdbpy.services.nas.document import Phase
from ctdbpy.services.nas.entries import ISCSI, LOCK_FORWARDING, NFS, SAMBA, WINBIND, SambaSetup, Service
from ctdbpy.services.nas.run import Run
from ctdbpy.services.nfs import rollback as nfs_rollback
from ctdbpy.services.nfs import setup as nfs_setup
from ctdbpy.services.nfs.locking import nlm_forwarding
from ctdbpy.services.runtime import configured, event_scripts, script_setup
from ctdbpy.services.runtime.actions import script_options
from ctdbpy.services.runtime.event import ScriptEvent

#: The scripts that one node is not to run, although the document names them.
SKIP_OPTION: Final = "CTDB_SKIP_SERVICES"
#: By script: the packages of its server, and programs of which one has to be installed.
_SERVERS: Final = {
    SAMBA: ("samba", ("smbd",)),
    WINBIND: ("winbind", ("winbindd",)),
    NFS: ("the NFS server", ("exportfs", "ganesha.nfsd")),
    ISCSI: ("tgt", ("tgtd",)),
}


def follow(run: Run) -> None:
    """Enable and disable scripts. One that was disabled by hand later stays so, and is reported."""
    for value in reversed(run.gone(Service)):
        if value.is_on and run.to_revert(value):
            _take_back(run.event, value.script)
        run.record(value)
    for value in run.due(Service):
        if (
            value.script in (WINBIND, SAMBA)
            and any(each.is_on for each in run.due(SambaSetup))
            and shutil.which("smbd")
        ):
            continue  # An smbd that is not clustered would not see the locks of the others.
        run.apply(value, partial(_switch, run))
    for value in set(run.document.values(Service)).difference(run.due(Service)):
        if value.is_on and not run.event.is_enabled(value.script) and _is_needed(run.event, value.script):
            run.conditions.append(codes.SERVICE_DISABLED(script=value.script, option=SKIP_OPTION))


def enable(run: Run, script: str) -> bool:
    """Enable a script, and start its server unless the daemon is about to. False if it was enabled."""
    if run.event.is_enabled(script):
        return False
    if run.is_starting:
        script_setup.disable_units(run.event, script)
        event_scripts.link(script)
    else:
        script_setup.enable.function(run.event, script=script)
    return True


def is_skipped(event: ScriptEvent, script: str) -> bool:
    """Whether this node's administrator has exempted it from a service."""
    return script in event.option_list(SKIP_OPTION)


def require_server(event: ScriptEvent, script: str) -> bool:
    """Whether this node is to run a script. Raises ServiceError if it lacks the server, but has addresses."""
    if is_skipped(event, script):
        return False
    if (package := missing_package(script)) and configured.public_addresses(event):
        raise ServiceError(f"cannot run {script}: install {package}")
    return not package


def missing_package(script: str) -> str:
    """What has to be installed on this host for a script, or ""."""
    if script == LOCK_FORWARDING:
        return nlm_forwarding.missing_package()
    package, programs = _SERVERS.get(script, ("", ()))
    return "" if any(map(shutil.which, programs)) else package


def was_set_up_earlier(run: Run, value: Service | SambaSetup) -> bool:
    """Whether an older release has set this up here. What the administrator has changed since then stays."""
    is_taken_over = run.document.revision_of(entries.key_of(value)) == 0
    return is_taken_over and script_setup.is_set_up(run.event, value.script)


def _switch(run: Run, value: Service) -> str:
    event, script = run.event, value.script
    if not value.is_on:
        _turn_off(run, value)
        return ""
    if was_set_up_earlier(run, value) or not require_server(event, script):
        return ""
    if script == WINBIND and (record := membership.read(event)):
        domain.ensure_applied(event, record)
    if script == NFS and not event.is_enabled(NFS):
        is_changed = _enable_nfs(run)
    else:
        is_changed = enable(run, script)
    script_setup.mark_set_up(event, script)
    return "enabled" if is_changed else ""


def _enable_nfs(run: Run) -> bool:
    is_old = any(each.privileged_port is None for each in run.document.values(entries.Export))
    try:
        with script_options(NFS, run.event.name) as nfs_event:
            nfs_rollback.record_host(nfs_event)
            nfs_setup.configure_if_new(nfs_event, has_old_clients=is_old)
        return enable(run, NFS)
    except (CtdbpyError, OSError):
        with suppress(CtdbpyError, OSError):  # The first error is the cause.
            _take_back(run.event, NFS)
        raise


def _turn_off(run: Run, value: Service) -> None:
    """A rollback leaves a script enabled unless the refused change has enabled it."""
    key = entries.key_of(value)
    was_refused = any(key in each.keys for each in run.document.failures)
    is_rollback = was_refused and run.document.entries[key].phase == Phase.FINAL
    if run.to_revert(value):
        _take_back(run.event, value.script)
    elif not is_rollback:
        script_setup.disable.function(run.event, script=value.script)


def _take_back(event: ScriptEvent, script: str) -> None:
    """End all that a refused change has started for a script."""
    script_setup.disable.function(event, script=script)
    if script == NFS:
        with script_options(NFS, event.name) as nfs_event:
            nfs_rollback.restore_host(nfs_event)


def _is_needed(event: ScriptEvent, script: str) -> bool:
    return not is_skipped(event, script) and bool(configured.public_addresses(event))
