# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl cluster force-quorum`, for a cluster whose majority is lost for good."""

from __future__ import annotations

import os
from typing import Final

import click

from ctdbpy.admin.bootstrap import host_steps
from ctdbpy.admin.bootstrap.plan import NewNode
from ctdbpy.admin.bootstrap.setup import request_all
from ctdbpy.admin.commands.answers import Done
from ctdbpy.admin.configuration.removal import NEEDS_BOTH
from ctdbpy.cli.ctdbctl.cluster.group import cluster
from ctdbpy.cli.ctdbctl.framework.commands import yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.client.nodes import connected
from ctdbpy.client.protocol import Refused
from ctdbpy.client.quorum import profiles_of, with_arbiter_vote
from ctdbpy.config.configuration import Configuration, load
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.paths import Paths
from ctdbpy.core.quorum import SHRINKING, QuorumConfig, QuorumRule, format_nodes
from ctdbpy.errors import ClientError, InvalidArgument, NotFound
from ctdbpy.wire.controls import Control

_UNCHANGED: Final = "cannot force the quorum, nothing was changed: "


@cluster.command("force-quorum")
@click.option(
    "--lost",
    "names",
    metavar="NODE",
    multiple=True,
    help="Delete this node, which is off for good. Repeat it for each.",
)
@click.option("--this-node", is_flag=True, help="Change only this host. Without ssh, run it so on each.")
@yes_option
@click.pass_obj
def force_quorum(session: Session, names: tuple[str, ...], this_node: bool) -> None:
    """Go on without a majority that is lost for good.

    Make sure first that the lost nodes are off, and stay off. On one side of a split network, this causes a
    split brain.

    With --lost, it deletes these nodes on all remaining hosts by ssh, makes those the quorum, and restarts
    their daemons. It also removes the public addresses that no other node can serve.

    Without --lost, it needs no ssh, edits no list of nodes, and restarts nothing, as containers require.
    The connected nodes read their list again, and stop counting the nodes that it deletes. If that is not
    enough, the cluster lock is the quorum until all nodes are back.
    """
    if not names:
        _force_connected_nodes(session)
        return
    configuration = load(Paths.from_environment(os.environ))
    lost = sorted({_number_of(name, configuration) for name in names})
    remaining = [
        NewNode(each.address, f"node {each.pnn}")
        for each in configuration.nodes
        if not each.deleted and each.pnn not in lost
    ]
    if not (local := [each for each in remaining if is_local_address(each.address)]):
        raise InvalidArgument(f"{_UNCHANGED}run this on a node that remains")
    hosts = local if this_node else remaining
    replies = request_all(hosts, _UNCHANGED, host_steps.force_quorum, lost=lost, dry_run=True)
    rule, *others = {QuorumRule.parse(each["rule"]) for each in replies}
    if others:
        raise ClientError(
            f"{_UNCHANGED}one host would need {rule}, another {others[0]}; give all the same files"
        )
    deleted = format_nodes(lost)
    if addresses := replies[0]["addresses"]:
        deleted += f" and {', '.join(addresses)}, which no other node can serve,"
    session.confirm(
        f"{deleted} will be deleted without fencing, and the last changes of users and shares may "
        "be missing. If such a node runs or starts again, both sides can serve and damage files"
    )
    # Deleted nodes have no names.
    options = " ".join(f"--lost {pnn}" for pnn in lost)
    retry = f"cannot force the quorum; after the repair repeat this with {options}: "
    request_all(hosts, retry, host_steps.force_quorum, lost=lost, dry_run=False)
    request_all(hosts, retry, host_steps.start_daemon)
    needs_both = rule.votes_needed == len(rule.members) == 2 and not rule.arbiter
    session.show_result(
        Done(
            f"the cluster starts without {deleted.removesuffix(',')}; see 'ctdbctl status'",
            warning=NEEDS_BOTH if needs_both else None,
        )
    )


def _force_connected_nodes(session: Session) -> None:
    with session.cluster() as running:
        profiles = profiles_of(running.connection)
        pnns = connected(running.nodes())
        if old := [pnn for pnn in pnns if pnn not in profiles or SHRINKING not in profiles[pnn].features]:
            raise ClientError(f"{_UNCHANGED}{format_nodes(old)} needs --lost, because of its release")
        own = profiles[running.connection.pnn]
        config = QuorumConfig.parse(own.get("agreement"))
        if config.is_met_by(with_arbiter_vote(pnns, profiles)):
            raise ClientError(f"{_UNCHANGED}the connected nodes lack no majority; see 'ctdbctl status'")
        lost = format_nodes({pnn for rule in config.rules for pnn in rule.members}.difference(pnns))
        session.confirm(
            f"the cluster will go on without {lost}, and the last changes of users and shares may be "
            "missing. If such a node runs where this one cannot reach it, both sides can serve and damage "
            "files"
        )
        try:
            running.everywhere(Control.FORCE_QUORUM, None, pnns)
        except Refused as error:
            raise ClientError(f"{error}; to delete the lost nodes, name them with --lost") from None
    session.show_result(Done(f"the cluster starts without {lost}; see 'ctdbctl status'"))


def _number_of(name: str, configuration: Configuration) -> int:
    """Look a node up in the files, since no daemon may run."""
    known = {str(each.pnn): each.pnn for each in configuration.nodes}
    if configuration.cluster:
        known |= {each.name.lower(): each.number for each in configuration.cluster.nodes if each.name}
    if name.lower() not in known:
        raise NotFound(f"{_UNCHANGED}there is no node {name!r}; there are {', '.join(known)}")
    return known[name.lower()]
