# SPDX-License-Identifier: GPL-3.0-or-later
"""Two switches that exclude each other: continuously available shares, and local open ids.

A client reconnects a durable or persistent handle at another node, which finds it by its open id.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.errors import ServiceError
from ctdbpy.nas.core.facts import NodeCheck, Questions
from ctdbpy.nas.core.plan import Plan
from ctdbpy.nas.core.ports import Host
from ctdbpy.nas.core.refusal import blaming
from ctdbpy.nas.core.run import Run
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.core.value import SAMBA, Changes, Switch, select
from ctdbpy.nas.kinds.share.model import Share, canonical
from ctdbpy.servers.facts.directories import reject_control_characters
from ctdbpy.servers.smb.smb_conf import EXCLUDES_DURABLE_HANDLES, SambaConfiguration

PERSISTENT_KIND: Final = "persistent"
#: Persistent handles need the witness service, which this script runs.
_WITNESS_SCRIPT: Final = "47.samba-dcerpcd"


@dataclass(frozen=True, slots=True)
class Continuous(Switch):
    """Whether a share is continuously available. That share may have been made by hand.

    durable: It gets only durable handles, also where Samba has persistent ones.
    """

    KIND = "continuous"
    LIMIT = 200
    script = SAMBA

    share: str
    is_on: bool = True
    durable: bool = False

    @classmethod
    def key_for(cls, name: str) -> str:
        return f"{cls.KIND}/{canonical(name)}"

    @property
    def identity(self) -> str:
        return canonical(self.share)

    def __str__(self) -> str:
        return f"the continuous availability of {self.share!r}"

    def check(self, old: Continuous | None = None) -> None:
        reject_control_characters(self.share, "change")

    def completed(self, old: Continuous | None) -> Continuous:
        """Keep the old value, so that another spelling of the name is no change."""
        if old is not None and old.is_on and old.durable == self.durable:
            return old
        return self


@dataclass(frozen=True, slots=True)
class LocalOpenIds(Switch):
    """Whether smbd keeps the ids of open files on its own node. See `smb.open_ids`."""

    KIND = "open ids"
    script = SAMBA
    identity = "local"

    is_on: bool = True

    def __str__(self) -> str:
        return "the option for local open ids"


def ask(questions: Questions, document: DesiredState, changes: Changes) -> None:
    """Have the nodes check the switches, except those of shares that they do not have yet."""
    for key, continuous in select(Continuous, changes).items():
        share_key = Share.key_for(continuous.share)
        if document.value(share_key) or not changes.get(share_key):
            questions.others[key] = document.encode(continuous)
    for key, open_ids in select(LocalOpenIds, changes).items():
        questions.others[key] = document.encode(open_ids)


def answer(host: Host, changes: Changes, check: NodeCheck) -> None:
    """Raise ServiceError unless this node's Samba can have these switches."""
    for continuous in select(Continuous, changes).values():
        kind = host.handles.check_continuous(
            continuous.share, is_on=continuous.is_on, durable=continuous.durable
        )
        if check["handles"] != PERSISTENT_KIND:  # That one decides whether the nodes' Sambas have to agree.
            check["handles"] = kind
    if LocalOpenIds() in changes.values():
        host.handles.check_local_open_ids()


def plan_handles(plan: Plan) -> None:
    """Find the kind of handles that all nodes grant. Raises Refused and ServiceError."""
    kinds = {check["handles"] for check in plan.facts.nodes.values()} - {""}
    if len(kinds) > 1:
        raise ServiceError("cannot make a share continuous: only some nodes have Samba 4.25; upgrade all")
    plan.handles = min(kinds, default="")
    # The nodes have checked the shares that they serve already.
    durable = [key for key, each in plan.wanted(Share).items() if each.time_machine]
    durable += [key for key, each in plan.wanted(Continuous).items() if each.is_on]
    if durable and plan.will_have(LocalOpenIds()):
        with blaming(durable[0]):
            raise ServiceError(EXCLUDES_DURABLE_HANDLES)


def before_shares(run: Run) -> None:
    """End local open ids, because a new share may grant durable handles."""
    for value in run.due(LocalOpenIds):
        if not value.is_on:
            run.apply(value, _set_open_ids)
    for value in run.gone(LocalOpenIds):
        if value.is_on:
            with run.refusing(value):
                _set_open_ids(run, replace(value, is_on=False))
        run.record(value)


def after_shares(run: Run) -> None:
    """Make shares continuous, now that they exist. Then begin with local open ids, if none is left."""
    for value in run.due(Continuous):
        run.apply(value, _set_continuous)
    for value in run.gone(Continuous):
        if value.is_on and run.to_revert(value):
            with run.refusing(value):  # Its share may have failed, too.
                _set_continuous(run, replace(value, is_on=False))
        run.record(value)
    for open_ids in run.due(LocalOpenIds):
        if open_ids.is_on:
            run.apply(open_ids, _set_open_ids)


def report_drift(run: Run, configuration: SambaConfiguration) -> None:
    """Report continuous shares that have lost one of their settings."""
    for value in run.document.values(Continuous):
        if value.is_on and run.is_applied(value) and value.share in configuration.sections:
            missing = run.host.handles.missing_settings(configuration, value.share, durable=value.durable)
            if missing:
                run.conditions.append(
                    codes.SHARE_NOT_CONTINUOUS(share=value.share, settings=", ".join(missing))
                )


def _set_continuous(run: Run, value: Continuous) -> str:
    """Change a share's settings. Returns a word if a rollback has to change them back."""
    with run.host.cluster.locked():
        kind, is_changed = run.host.handles.set_continuous(
            value.share, is_on=value.is_on, durable=value.durable
        )
    if value.is_on and kind == PERSISTENT_KIND:
        run.host.scripts.enable(_WITNESS_SCRIPT, run.document)
    return kind if is_changed else ""


def _set_open_ids(run: Run, value: LocalOpenIds) -> str:
    """Change the setting. The lock also keeps the nodes from restarting their smbd at the same time."""
    with run.host.cluster.locked():
        run.host.handles.set_local_open_ids(is_on=value.is_on)
    return ""
