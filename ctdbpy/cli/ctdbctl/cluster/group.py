# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl cluster`: commands about the leader, recoveries, lmasters and the cluster lock."""

from __future__ import annotations

from ctdbpy.admin.commands import cluster as commands
from ctdbpy.admin.commands import pause
from ctdbpy.admin.commands.answers import to_json_data
from ctdbpy.cli.ctdbctl.framework.commands import Answer, group, node_option, prints_result
from ctdbpy.cli.ctdbctl.framework.derived import derive
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session

cluster = group(
    "Create, upgrade and pause a cluster; its key, lock and sites.",
    "ctdbpy.cli.ctdbctl.cluster.force_quorum",
    "ctdbpy.cli.ctdbctl.cluster.init",
    "ctdbpy.cli.ctdbctl.cluster.key",
    "ctdbpy.cli.ctdbctl.cluster.sites",
    "ctdbpy.cli.ctdbctl.cluster.upgrade",
    plumbing=("leader", "lmasters", "mode", "recover"),
)


@cluster.command("lock-status")
@supports_api
@node_option
@prints_result
def lock(session: Session, node: int | None) -> Answer:
    """Show the cluster lock that a leader has to hold, and the node that holds it."""
    found = session.run(commands.lock_status, node=node)
    return {"lock": None} if found.lock is None else to_json_data(found)


derive(cluster, commands.leader)
derive(cluster, commands.lmasters)
derive(cluster, commands.mode)
derive(cluster, commands.recover)
derive(cluster, pause.pause_cluster, "pause", positional=["minutes"])
derive(cluster, pause.resume_cluster, "resume")
