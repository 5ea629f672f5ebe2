# SPDX-License-Identifier: GPL-3.0-or-later
"""Asks the model of effective access what a planned change would do, and puts the answer into words."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.admin.nas.change import Outcome, run_here
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.nas import entries
from ctdbpy.nas.access.model.decisions import Right, Verdict
from ctdbpy.nas.access.model.effects import Effect, Goal, Miss, Paths, Report
from ctdbpy.nas.grants.messages import Cursor, Grant, Loser, PreviewBatch, Proposal
from ctdbpy.nas.subject import DISCONNECT_USERS, PREVIEW_ACCESS
from ctdbpy.runtime import typed_json
from ctdbpy.runtime.node_actions import run_on_nodes

#: A sentence names so many users, and a warning has so many sentences.
_NAMED_MAX: Final = 3
_CAN: Final = {Verdict.YES: "can still", Verdict.NO: "cannot", Verdict.UNKNOWN: "may or may not be able to"}


@dataclass(slots=True)
class Preview:
    """All batches together; see `PreviewBatch`."""

    report: Report = field(default_factory=Report)
    files: int = 0
    kept: dict[str, Paths] = field(default_factory=dict)
    obstacles: list[str] = field(default_factory=list)
    doubts: list[str] = field(default_factory=list)
    losers: set[Loser] = field(default_factory=set)
    unknown: str = ""
    audience: str = ""
    linked: Paths = field(default_factory=Paths)
    why_unreachable: str = ""
    twins: list[str] = field(default_factory=list)
    is_lowering: bool = False
    is_shut_out: bool = False
    advice: str = ""

    @property
    def side_effects(self) -> dict[Effect, Paths]:
        """What changes for users whom the command does not name."""
        return {effect: paths for effect, paths in self.report.effects.items() if effect.is_side_effect}

    @property
    def warnings(self) -> list[str]:
        """Where the command does not reach its goals, and what it leaves alone."""
        texts = [self.advice, describe_misses(self.report.misses), _describe_kept(self.kept), *self.doubts]
        if self.linked.count:
            texts.append(f"changed under all their names, because they have hard links: {_list(self.linked)}")
        return list(filter(None, texts))

    def add(self, batch: PreviewBatch) -> None:
        for effect, paths in batch.effects:
            self.report.paths_of(effect).extend(paths.count, paths.first)
        for miss, paths in batch.misses:
            self.report.paths_of(miss).extend(paths.count, paths.first)
        for reason, paths in batch.kept.items():
            self.kept.setdefault(reason, Paths()).extend(paths.count, paths.first)
        self.files += batch.files
        self.obstacles += batch.obstacles
        self.doubts += batch.doubts
        self.losers.update(batch.losers)
        self.unknown = self.unknown or batch.unknown
        self.audience = self.audience or batch.audience
        self.linked.extend(batch.linked.count, batch.linked.first)
        self.why_unreachable = self.why_unreachable or batch.why_unreachable
        self.twins = batch.twins
        self.is_lowering = batch.is_lowering
        self.is_shut_out = self.is_shut_out or batch.is_shut_out
        self.advice = self.advice or batch.advice


def preview(
    cluster: Cluster,
    planned: Outcome,
    *,
    grant: Grant | None = None,
    goals: Iterable[Goal] = (),
    is_deep: bool = True,
    revoked: Iterable[str] = (),
) -> Preview:
    """The effects of a change that is not committed yet. Raises ClientError."""
    changes = entries.encode_changes(planned.changes)
    proposal = Proposal(changes, planned.steps, grant, tuple(goals), is_deep, tuple(revoked))
    result = Preview()
    cursor: Cursor | None = Cursor()
    while cursor is not None and not result.obstacles:
        cluster.progress(f"all files are checked ({result.files:,} so far)")
        data = run_here(
            cluster, PREVIEW_ACCESS, proposal=typed_json.encode(proposal), cursor=typed_json.encode(cursor)
        )
        batch = typed_json.decoder(PreviewBatch)(data)
        result.add(batch)
        cursor = batch.cursor
    return result


def disconnect_losers(cluster: Cluster, found: Preview, outcome: Outcome) -> None:
    """End the connections that would keep a lost right, as on a file that they have open."""
    losers = typed_json.encode(list(found.losers))
    if losers:
        nodes = active(cluster.nodes())
        _, errors = run_on_nodes(cluster.connection, nodes, DISCONNECT_USERS, losers=losers)
        for pnn, error in errors.items():
            outcome.warnings.append(f"clients of node {pnn} may keep the files that they have open: {error}")


def describe_effects(effects: Mapping[Effect, Paths]) -> str:
    """The first of these effects as a text."""
    users = defaultdict(list)
    for effect, paths in effects.items():
        verb = f"{'would' if effect.is_certain else 'might'} {'gain' if effect.is_gain else 'lose'}"
        what = f"files made later in {_format_paths(paths)}" if effect.creator else _format_paths(paths)
        users[f"{verb} the right to {effect.right} {what} of {effect.share!r} by {effect.protocol}"].append(
            effect.user
        )
    return _join_sentences(users)


def describe_misses(misses: Mapping[Miss, Paths]) -> str:
    """The first of these misses as a text. Of two about the same user and protocol, one is enough."""
    chosen: dict[tuple[str, str, Verdict], Miss] = {}
    for miss in misses:
        key = (miss.user, miss.protocol, miss.verdict)
        if key not in chosen or (miss.verdict is Verdict.YES and _weight(miss) > _weight(chosen[key])):
            chosen[key] = miss
    users = defaultdict(list)
    # The text may be cut, and must still name each protocol by which the goal is missed.
    firsts = {miss.protocol: miss for miss in reversed(chosen.values())}
    for miss in sorted(chosen.values(), key=lambda each: each not in firsts.values()):
        text = f"{_CAN[miss.verdict]} {miss.right} {_format_paths(misses[miss])} by {miss.protocol}"
        users[f"{text}, because {miss.cause}"].append(miss.user)
    return _join_sentences(users)


def _weight(miss: Miss) -> int:
    return (Right.READ, Right.DELETE, Right.WRITE).index(miss.right)


def _describe_kept(kept: Mapping[str, Paths]) -> str:
    return "; ".join(f"left alone, because {reason}: {_list(paths)}" for reason, paths in kept.items())


def _list(paths: Paths) -> str:
    text = ", ".join(map(repr, paths.first))
    return text if paths.count == len(paths.first) else f"{text} and {paths.count - len(paths.first):,} more"


def _join_sentences(users: Mapping[str, list[str]]) -> str:
    """users: for the rest of each sentence, its subjects."""
    sentences = [f"{_format_names(list(dict.fromkeys(names)))} {rest}" for rest, names in users.items()]
    if len(sentences) > _NAMED_MAX:
        sentences[_NAMED_MAX:] = ["for the rest, see --dry-run and 'ctdbctl share access'"]
    return "; ".join(sentences)


def _format_names(names: Sequence[str]) -> str:
    text = ", ".join(f"'{each}'" for each in names[:_NAMED_MAX])
    return text if len(names) <= _NAMED_MAX else f"{text} and {len(names) - _NAMED_MAX} more"


def _format_paths(paths: Paths) -> str:
    first = "the top folder" if paths.first[0] == "." else repr(paths.first[0])
    return first if paths.count == 1 else f"{first} and {paths.count - 1:,} more"
