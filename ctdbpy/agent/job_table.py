# SPDX-License-Identifier: GPL-3.0-or-later
"""All background work of a node: each job, as its service declares it, and the function that does it."""

from __future__ import annotations

from typing import Final

from ctdbpy.agent.job_process import JobFunction
from ctdbpy.alerts import node_files as alerts
from ctdbpy.alerts import watcher
from ctdbpy.backup import database_backup, nightly_backup
from ctdbpy.client.connection import Connection
from ctdbpy.diagnosis import risk_survey, risks
from ctdbpy.maintenance import own_record
from ctdbpy.nas import previous_versions
from ctdbpy.nas.domain import domain_names
from ctdbpy.nas.grants import walker, walks
from ctdbpy.nas.reconciling import triggers
from ctdbpy.runtime import configured, supervisor
from ctdbpy.runtime.event import ScriptEvent
from ctdbpy.runtime.jobs import Job, Outcome
from ctdbpy.servers.api import api_server
from ctdbpy.servers.domain import health, keytabs, user_groups
from ctdbpy.servers.network import address_conflict, natgw
from ctdbpy.servers.nfs import kerberos
from ctdbpy.servers.smb import configuration_cache
from ctdbpy.servers.storage import mount_watcher


def _watch_address(event: ScriptEvent) -> None:
    address_conflict.watch(event, lambda: natgw.restore_rules(event, event.arguments[0]))


def _finish_drain(event: ScriptEvent) -> None:
    # Few nodes ever need this.
    from ctdbpy.maintenance.departure import DrainEnded
    from ctdbpy.maintenance.drain import Drain

    with Connection(configured.daemon_socket(event)) as connection:
        if not own_record.is_draining(event, connection):
            return
        try:
            warning = Drain(connection, connection.pnn).finish(force=own_record.is_forced(event))
        except DrainEnded as error:
            warning = str(error)
        if warning:
            event.warnings.append(warning)


def _back_up_cluster(event: ScriptEvent) -> Outcome:
    # Many clusters never need this.
    from ctdbpy.backup.nightly import back_up_if_due

    return back_up_if_due(event)


JOBS: Final[dict[Job, JobFunction]] = {
    triggers.RECONCILE: triggers.reconcile,
    triggers.HAND_OVER_EXPORTS: triggers.hand_over_exports,
    previous_versions.JOB: previous_versions.follow_schedules,
    walks.SUPERVISE: walks.supervise,
    walks.WALK: walker.run,
    configuration_cache.JOB: configuration_cache.refresh,
    risks.JOB: risk_survey.survey,
    api_server.JOB: api_server.ensure_listening,
    health.JOB: health.check_in_background,
    user_groups.JOB: user_groups.run,
    domain_names.JOB: domain_names.run,
    keytabs.JOB: keytabs.update,
    database_backup.JOB: database_backup.back_up_if_due,
    nightly_backup.JOB: _back_up_cluster,
    own_record.FINISH_DRAIN: _finish_drain,
    supervisor.JOB: supervisor.run_exit_event,
    # Watchers.
    alerts.JOB: watcher.watch,
    mount_watcher.JOB: mount_watcher.watch,
    kerberos.JOB: kerberos.watch,
    address_conflict.JOB: _watch_address,
}
