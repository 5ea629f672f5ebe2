# SPDX-License-Identifier: GPL-3.0-or-later
"""Standing risks: settings that endanger data, locks or access, until they are repaired or muted."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from ctdbpy.admin.commands.answers import Answer, Done
from ctdbpy.admin.commands.cluster import Finding, judge
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.client.mutes import read_mutes
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.client.targets import require_active
from ctdbpy.diagnosis.subject import COPY_MUTES, MUTE_RISKS, SURVEY_RISKS
from ctdbpy.errors import InvalidArgument, NotFound
from ctdbpy.runtime.node_actions import require_all, run_on_node, run_on_nodes

_REASON_MAX: Final = 200


@dataclass(frozen=True, slots=True)
class MutedRisk(Answer):
    """A risk that an administrator has accepted."""

    code: str
    subject: str
    reason: str


@dataclass(frozen=True, slots=True)
class StandingRisks(Answer):
    """The risks that the nodes have found.

    Attributes:
        mutes: All mutes, also those of risks that are gone.
    """

    risks: tuple[Finding, ...]
    mutes: tuple[MutedRisk, ...]


@command("Risks", Role.VIEW)
def list_(cluster: Cluster) -> StandingRisks:
    """Show the standing risks, and those that are muted."""
    mutes = read_mutes(cluster.connection)
    return StandingRisks(
        tuple(each for each in judge(cluster).findings if each.risk),
        tuple(MutedRisk(each["code"], each["subject"], each["reason"]) for each in mutes),
    )


@command("Risks", Role.OPERATE, read_only=True)
def check(cluster: Cluster) -> StandingRisks:
    """Have all nodes check for risks now. By themselves they do so after changes, and once an hour."""
    require_all(run_on_nodes(cluster.connection, active(cluster.nodes()), SURVEY_RISKS))
    return list_(cluster)


@command("Risks", Role.ADMINISTER)
def mute(cluster: Cluster, *, code: str, subject: str | None = None, reason: str = "") -> Done:
    """Accept a risk, so that it no longer counts in the status. The same risk elsewhere still does.

    Args:
        code: As `ctdbctl status` shows it.
        subject: Only that of this share, mount point or setting. Default: all that have the risk now.
        reason: Why it is accepted. Required.
    """
    if not (reason.strip() and reason.isprintable() and len(reason) <= _REASON_MAX):
        raise InvalidArgument(
            f"cannot mute {code!r}: give a --reason of one line, up to {_REASON_MAX} characters"
        )
    present = [(each.code, each.subject or "") for each in list_(cluster).risks]
    return _change(cluster, present, code, subject, reason.strip())


@command("Risks", Role.ADMINISTER)
def unmute(cluster: Cluster, *, code: str, subject: str | None = None) -> Done:
    """Have a muted risk count again.

    Args:
        subject: Only that of this share, mount point or setting.
    """
    return _change(cluster, [(each.code, each.subject) for each in list_(cluster).mutes], code, subject, "")


def _change(
    cluster: Cluster, known: list[tuple[str, str]], code: str, subject: str | None, reason: str
) -> Done:
    connection, verb = cluster.connection, "mute" if reason else "unmute"
    code = code.strip(" []").lower().replace("-", "_")
    require_active(connection, f"{verb} a risk")
    subjects = sorted({each for name, each in known if name == code})
    if not subjects:
        kind = "standing" if reason else "muted"
        raise NotFound(f"cannot {verb} {code!r}: there is no such {kind} risk; see 'ctdbctl risk list'")
    if subject is not None and subject not in subjects:
        raise NotFound(
            f"cannot {verb} {code!r} for {subject!r}: give one of {', '.join(map(repr, subjects))}"
        )
    subjects = subjects if subject is None else [subject]
    run_on_node(connection, connection.pnn, MUTE_RISKS, code=code, subjects=subjects, reason=reason)
    # A node that misses this catches up at its next health check.
    run_on_nodes(connection, active(cluster.nodes()), COPY_MUTES)
    named = ", ".join(repr(each) for each in subjects if each)
    return Done(f"{code} is {verb}d" + (f" for {named}" if named else ""))
