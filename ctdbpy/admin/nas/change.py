# SPDX-License-Identifier: GPL-3.0-or-later
"""How every command changes the desired state: plan, commit in one transaction, and watch the nodes.

Nothing is undone here. After the commit the nodes finish the change, or return from it, without the command.
"""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, ParamSpec, TypeVar

from ctdbpy.client.names import format_pnns
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.client.quorum import profiles_of
from ctdbpy.errors import ClientError, NotFound
from ctdbpy.nas import entries
from ctdbpy.nas.core.refusal import EntryError, Refusal
from ctdbpy.nas.core.steps import Step
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import Share, Value, decode_changes
from ctdbpy.nas.kinds.account.model import USERS, Account, Group, User
from ctdbpy.nas.planning import planner
from ctdbpy.nas.subject import (
    COMMIT,
    IS_READABLE,
    PLAN_CHANGE,
    READ_SHARES,
    READ_STORED,
    SALVAGE,
    WAIT_FOR_NODES,
)
from ctdbpy.runtime.declarations import Action
from ctdbpy.runtime.node_actions import run_on_nodes
from ctdbpy.wire.profiles import PLANNED_CHANGES

if TYPE_CHECKING:
    from ctdbpy.nas.planning import survey

_P = ParamSpec("_P")
_R = TypeVar("_R")

Changes = Mapping[str, Value | None]

#: A large change may take this much longer for each entry.
_ENTRY_S: Final = 0.2
_WARNINGS_MAX: Final = 5


class EntryRefused(ClientError):
    """A node cannot serve an entry. Nothing was committed."""

    def __init__(self, key: str, text: str) -> None:
        super().__init__(text)
        self.key = key


@dataclass(frozen=True, slots=True)
class Current:
    """What a command bases its change on.

    All but the document is empty unless it has asked for the shares. defaults: [global]'s lists of users.
    """

    document: Document
    sections: Collection[str] = ()
    changed_by_hand: Collection[str] = ()
    defaults: Mapping[str, str] = field(default_factory=dict)

    def is_made_by_hand(self, name: str) -> bool:
        """Whether Samba has a share with this name that is no entry, nor one that is being removed."""
        key = Share.key_for(name)
        return key not in self.document.entries and key in map(Share.key_for, self.sections)

    def require_revision(self, value: Value, revision: int | None) -> None:
        """Raise ClientError if a request is based on another state of this entry. None accepts any."""
        present = self.document.revision_of(value.key)
        if revision is not None and revision != present:
            raise ClientError(
                f"cannot change {value}, nothing was changed: it was changed since you have read it "
                f"(revision {present}, not {revision}); look at it again"
            )

    def managed_share(self, name: str) -> Share:
        """The share with this name. Raises ClientError."""
        if share := self.document.get(Share, name):
            return share
        if self.is_made_by_hand(name):
            raise ClientError(f"cannot change {name!r}: it was made by hand; see 'ctdbctl share adopt'")
        raise NotFound(f"cannot find the share {name!r}; see 'ctdbctl share list'")


@dataclass(slots=True)
class Outcome:
    """A change that was committed, or that would be.

    failures: by key, why an entry is back at its last good value. walks: each `Walk` to commit with it, for
    JSON.
    """

    before: Document
    changes: dict[str, Value | None] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    directory_notes: list[str] = field(default_factory=list)
    handles: str = ""
    failures: dict[str, str] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)
    steps: dict[str, list[Step]] = field(default_factory=dict)
    walks: list[object] = field(default_factory=list)

    @property
    def warning(self) -> str | None:
        """The first warnings as one text."""
        shown = self.warnings[:_WARNINGS_MAX]
        if len(self.warnings) > len(shown):
            shown.append(f"and {len(self.warnings) - len(shown)} more")
        return "; ".join(shown) or None

    def require_success(self, what: str) -> None:
        """Raise ClientError with the first failure."""
        for error in self.failures.values():
            raise ClientError(f"{what}: {error}")

    def describe(self, text: str) -> str:
        """The answer's sentence, with the notes."""
        return "; ".join([text, *self.directory_notes, *self.notes])


def describe_left_out(reasons: Mapping[str, str]) -> str:
    """All that an adoption leaves as it is, with each reason once."""
    by_reason: dict[str, list[str]] = {}
    for subject, reason in reasons.items():
        by_reason.setdefault(reason, []).append(subject)
    return "; ".join(f"cannot adopt {', '.join(subjects)}: {why}" for why, subjects in by_reason.items())


def put(*values: Value) -> dict[str, Value | None]:
    """The change that stores these values."""
    return {each.key: each for each in values}


def drop(*values: Value) -> dict[str, Value | None]:
    """The change that removes the entries of these values."""
    return dict.fromkeys(put(*values))


def read(
    cluster: Cluster,
    *,
    with_shares: bool = False,
    keep: Collection[str] = (),
    keep_further: Collection[str] = (),
    is_dry_run: bool = False,
) -> Current:
    """The document as this node has it. For the keys, see `inspection.read_shares`. Raises ClientError."""
    if not with_shares:
        data = run_here(cluster, READ_STORED)
        return Current(Document.from_data(data))
    found = run_here(
        cluster,
        READ_SHARES,
        keep=list(keep),
        keep_further=list(keep_further),
        is_dry_run=is_dry_run,
    )
    document = Document.from_data(found["document"])
    return Current(document, found["sections"], found["changed_by_hand"], found.get("defaults", {}))


def change(
    cluster: Cluster,
    edit: Callable[[Current], Changes],
    *,
    scripts: Collection[str] = (),
    with_shares: bool = False,
    keep: Collection[str] = (),
    keep_further: Collection[str] = (),
    is_strict: bool = True,
    is_dry_run: bool = False,
    skips_unchanged: bool = False,
    review: Callable[[Outcome], None] | None = None,
) -> Outcome:
    """Make the change that `edit` returns. If another command was quicker, `edit` is called again.

    scripts: the services that have to run for it. review: gets the plan before its commit, and may refuse it.
    skips_unchanged: if all values stay the same, only the walks that `review` adds are committed.
    Raises ClientError only if nothing was committed, if that is not known, or after Ctrl-C; the text says
    which.
    """
    deadline_s = time.monotonic() + cluster.limit_s
    basis = planner.basis_of(scripts)
    revision = None
    try:
        require_ready(cluster)
        while revision is None:
            current = read(
                cluster, with_shares=with_shares, keep=keep, keep_further=keep_further, is_dry_run=is_dry_run
            )
            document, changes = current.document, edit(current)
            _require_root_for_adoption(cluster, document, changes)
            blocking = document.blocking_revision(changes, basis)
            if blocking is not None:
                _wait_for_other(cluster, blocking, deadline_s)
                continue
            basis_keys = (*changes, *basis)
            if skips_unchanged and all(document.value(key) == value for key, value in changes.items()):
                changes = {}
            if changes:
                # This finds the errors that need no node, and so refuses quickly.
                Document.from_data(document.to_data()).propose(changes)
            outcome = Outcome(document)
            planned = _plan(cluster, outcome, changes, scripts, is_strict=is_strict)
            if review is not None:
                review(outcome)
            if is_dry_run or not (outcome.changes or outcome.walks):
                return outcome
            expected = {key: document.revision_of(key) for key in (*outcome.changes, *basis_keys)}
            with _interrupts_deferred():
                revision = _commit(cluster, outcome, expected, planned)
            if revision is None and time.monotonic() > deadline_s:
                raise ClientError("cannot commit, nothing was changed: other commands keep changing the same")
        if outcome.changes:
            watch(cluster, revision, outcome)
    except KeyboardInterrupt:
        if revision is None:
            raise ClientError("interrupted; nothing was committed") from None
        raise ClientError(
            "interrupted, but the change is committed: the nodes go on with it; see 'ctdbctl dump'"
        ) from None
    return outcome


def require_ready(cluster: Cluster) -> None:
    """Raise ClientError unless this node can commit, and all active nodes can follow."""
    nodes, profiles = active(cluster.nodes()), profiles_of(cluster.connection)
    if cluster.connection.pnn not in nodes:
        raise ClientError("cannot change the NAS: this node is out of service; run this on another node")
    if old := [pnn for pnn in nodes if pnn not in profiles or PLANNED_CHANGES not in profiles[pnn].features]:
        raise ClientError(f"cannot change the NAS: node {old[0]} runs an older release; upgrade it first")


def replace_if_unreadable(cluster: Cluster) -> None:
    """Salvage the desired state if no node can read it. Raises ClientError."""
    if run_here(cluster, IS_READABLE):
        return
    answers, errors = run_on_nodes(cluster.connection, active(cluster.nodes()), IS_READABLE)
    if others := [*errors, *(pnn for pnn, is_readable in answers.items() if is_readable)]:
        why = f"node {others[0]} may have a good copy, which repairs this one; retry in a minute"
        raise ClientError(f"cannot replace the desired state: {why}")
    run_here(cluster, SALVAGE)


def run_here(cluster: Cluster, action: Action[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
    """Run an action on this node. Raises ClientError."""
    results, errors = run_on_nodes(cluster.connection, [cluster.connection.pnn], action, *args, **kwargs)
    for error in errors.values():
        raise ClientError(error)
    return results[cluster.connection.pnn]


def _require_root_for_adoption(cluster: Cluster, document: Document, changes: Changes) -> None:
    """An administrator of the API would get the files of a host's account, or rights on the hosts."""
    if not cluster.requester:
        return
    system = {each.name for each in document.values(Group) if each.is_system}
    for key, account in entries.select(Account, changes).items():
        if account.adopted and not document.value(key):
            raise EntryError(key, f"cannot adopt {account} through the API: only root on a node may")
    for key, user in entries.select(User, changes).items():
        old = document.find(user)
        had = old.all_groups if old else {USERS}
        for name in system & (user.all_groups - had):
            raise EntryError(key, f"cannot put {user} into {name!r} through the API: it is the system's")


def _plan(
    cluster: Cluster, outcome: Outcome, changes: Changes, scripts: Collection[str], *, is_strict: bool
) -> survey.Planned:
    """Have the change planned, and fill in the outcome."""
    outcome.changes = dict(changes)
    if not planner.needs_survey(changes, scripts):
        return {"used_ids": [], "steps": {}}
    cluster.progress("all nodes have checked the change")
    result = run_here(
        cluster,
        PLAN_CHANGE,
        changes=entries.encode_changes(changes),
        scripts=sorted(scripts),
        is_strict=is_strict,
    )
    _raise_refusal(result.get("refusal"))
    outcome.changes = decode_changes(result["changes"])
    outcome.notes, outcome.directory_notes = result["notes"], result["directory_notes"]
    outcome.handles, outcome.warnings = result["handles"], result["warnings"]
    outcome.steps = result["steps"]
    return result


def _commit(
    cluster: Cluster, outcome: Outcome, expected: dict[str, int | None], planned: survey.Planned
) -> int | None:
    try:
        result = run_here(
            cluster,
            COMMIT,
            changes=entries.encode_changes(outcome.changes),
            expected=expected,
            used_ids=planned["used_ids"],
            steps=outcome.steps,
            walks=outcome.walks,
        )
    except ClientError as error:
        raise ClientError(
            f"it is not known whether the change is committed, see 'ctdbctl dump': {error}"
        ) from None
    _raise_refusal(result["refusal"])
    return result["revision"]


def watch(cluster: Cluster, revision: int, outcome: Outcome) -> None:
    """Wait for the nodes to apply a change, and put their failures into the outcome."""
    deadline_s = time.monotonic() + cluster.limit_s + _ENTRY_S * len(outcome.changes)
    why = "the nodes have not applied it yet"
    cluster.progress("all nodes have applied the change")
    while time.monotonic() < deadline_s:
        try:
            found = run_here(cluster, WAIT_FOR_NODES, revision=revision)
        except ClientError as error:
            why = str(error)
            try:
                # During a recovery the database cannot be read.
                cluster.generation()
            except ClientError:
                break
            continue
        # A refusal is final, even if the time ends before all nodes have rolled it back.
        outcome.failures = {key: f"node {pnn}: {error}" for key, pnn, error in found["failures"]}
        if not found["waits_for"]:
            return
        why = f"node {format_pnns(found['waits_for'])} has not applied it yet"
        cluster.progress(
            f"all nodes have applied the change (node {format_pnns(found['waits_for'])} has not yet)"
        )
    for key, failure in outcome.failures.items():
        why = f"it was refused ({failure}), and the rollback has not reached all nodes yet"
        outcome.failures[key] += "; the rollback has not reached all nodes yet"
    outcome.warnings.insert(0, f"the change is committed, but {why}; see 'ctdbctl status' and 'ctdbctl dump'")


def _wait_for_other(cluster: Cluster, revision: int, deadline_s: float) -> None:
    cluster.progress("an earlier change has settled")
    waits_for = run_here(cluster, WAIT_FOR_NODES, revision=revision)["waits_for"]
    if time.monotonic() > deadline_s:
        raise ClientError(
            f"cannot commit, nothing was changed: node {format_pnns(waits_for or [cluster.connection.pnn])} "
            "has not applied an earlier change of the same yet; see 'ctdbctl status'"
        )


def _raise_refusal(refusal: Refusal | None) -> None:
    if refusal:
        raise (EntryError if refusal["is_invalid"] else EntryRefused)(refusal["key"], refusal["text"])


@contextmanager
def _interrupts_deferred() -> Iterator[None]:
    """Ctrl-C takes effect after the block, when it is known whether the change is committed."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
    try:
        yield
    except ClientError:
        # Its text says more than "interrupted".
        signal.sigtimedwait([signal.SIGINT], 0)
        raise
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
