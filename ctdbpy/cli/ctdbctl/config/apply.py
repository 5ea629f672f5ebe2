# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl config apply`: distribute a cluster file to every node."""

from __future__ import annotations

import sys
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import click

from ctdbpy.admin.commands import configuration
from ctdbpy.admin.configuration import agent_settings, rollout
from ctdbpy.admin.configuration.rollback import ROLLBACK_AFTER_S
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note
from ctdbpy.client.names import format_pnns
from ctdbpy.client.nodes import Cluster
from ctdbpy.config.parsing.files import decode_text
from ctdbpy.config.paths import Paths
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.diagnosis.checks.host import read_cluster_text
from ctdbpy.system.settings import verb_for

_ROLLED_BACK: Final = "rolled back; the nodes keep the new file as cluster.yaml.rejected\n"


@dataclass(frozen=True, slots=True)
class ApplyOptions:
    """The options of `config apply`."""

    dry_run: bool
    skip_unreachable: bool
    via: str | None = None
    this_node: bool = False
    rollback_after_s: int = ROLLBACK_AFTER_S


def apply_file(session: Session, paths: Paths, file: Path | None, options: ApplyOptions) -> int:
    """Apply the file, and print the outcome. Returns the exit code.

    Raises ClientError and ConfigError. The text says whether some nodes have stored the file already.
    """
    if session.api and (file is None or options.this_node or options.via is not None):
        raise click.UsageError("with --api, give a FILE, and neither --via nor --this-node")
    source = file or paths.cluster
    text = decode_text(sys.stdin.buffer.read(), "-") if str(source) == "-" else read_cluster_text(source)
    if session.api:
        return _apply_by_api(session, text, source, options)
    if options.this_node:
        read_cluster(text, str(source))
        session.confirm(f"'{source}' is stored on this node")
        with session.connect() as connection:
            rollout.store_locally(connection, text, source)
            session.done(f"stored on node {connection.pnn}", kept=[connection.pnn])
        return 0
    return apply_text(session, paths, text, source, options)


def apply_text(
    session: Session,
    paths: Paths,
    text: str,
    source: Path,
    options: ApplyOptions,
    *,
    made_from: str | None = None,
) -> int:
    """Apply a file's text through this node's daemon, as `apply_file` does. made_from: See `make_plan`."""
    with session.connect() as connection:
        cluster = Cluster(connection)
        skips = options.skip_unreachable or options.via is not None
        plan = rollout.make_plan(cluster, text, source, skip_unreachable=skips, made_from=made_from)
        changes = plan.told()
        fate = "keeps its file" if options.via is None else "gets this file in place of its own"
        absent = [f"node {pnn} cannot be asked, and {fate}" for pnn in plan.absent]
        _show_changes(session, changes, [*plan.warnings, *absent], options)
        if options.dry_run:
            return 0
        if changes:
            session.confirm(f"'{source}' is copied to node {format_pnns(plan.reachable)}")
        result = rollout.apply_with_ssh(cluster, plan, paths.cluster, options.via, options.rollback_after_s)
    _warn(result.warnings)
    if result.rolled_back:
        return _report(session, (), (), {}, result.failed, result.rolled_back)
    return _report(session, plan.reachable, plan.fresh, plan.restarts(), result.failed, copied=result.copied)


def set_under_agent(
    session: Session, name: str, value: str | None, node: int | None, options: ApplyOptions
) -> int:
    """Set one value in the files that Pacemaker's resource agent leaves alone, or with None remove it.

    Returns the exit code.
    """
    verb = verb_for(value)
    with session.connect() as connection:
        cluster = Cluster(connection)
        plan = agent_settings.make_plan(cluster, name, value, node, skip_unreachable=options.skip_unreachable)
        changes = plan.told()
        absent = [
            f"node {pnn} cannot be asked: {verb} the value again when it is back" for pnn in plan.absent
        ]
        _show_changes(session, changes, absent, options)
        if options.dry_run:
            return 0
        if changes:
            session.confirm(f"'{name}' is {verb} on node {format_pnns(plan.changes)}")
        stored, failures = agent_settings.apply_plan(cluster, plan)
    restarts = {pnn: names for pnn, names in plan.restarts().items() if pnn in stored}
    return _report(session, stored, (), restarts, failures)


def _apply_by_api(session: Session, text: str, source: Path, options: ApplyOptions) -> int:
    skips = options.skip_unreachable
    plan = session.run(configuration.apply, text=text, dry_run=True, skip_unreachable=skips)
    changes = plan.changes
    _show_changes(session, changes, plan.warnings, options)
    if options.dry_run:
        return 0
    if changes:
        session.confirm(f"'{source}' is copied to the nodes")
    result = session.run(
        configuration.apply, text=text, skip_unreachable=skips, rollback_after_s=options.rollback_after_s
    )
    _warn([each for each in result.warnings if each not in plan.warnings])
    restarts = {each.node: list(each.settings) for each in result.restart}
    return _report(session, result.kept, result.new, restarts, result.failed, result.rolled_back)


def _show_changes(
    session: Session, changes: Sequence[str], warnings: Sequence[str], options: ApplyOptions
) -> None:
    click.echo("\n".join(changes) or "every reachable node has this configuration", err=session.as_json)
    _warn(warnings)
    if options.dry_run and session.as_json:
        session.show({"changes": changes, "warnings": warnings})


def _warn(warnings: Sequence[str]) -> None:
    for text in warnings:
        print_note(f"warning: {text}")


def _report(
    session: Session,
    stored: Collection[int],
    new_nodes: Collection[int],
    restarts: Mapping[int, list[str]],
    failures: Sequence[str],
    rolled_back: str = "",
    copied: Collection[int] = (),
) -> int:
    answer = {"kept": sorted(stored), "new": list(new_nodes), "failed": failures, "restart": restarts}
    text = _ROLLED_BACK if rolled_back else _format_result(stored, new_nodes, restarts, copied)
    session.show({**answer, "rolled_back": rolled_back, "copied": list(copied)}, lambda _answer: text)
    for failure in failures:
        print_note(f"ctdbctl: {failure}")
    return 1 if failures else 0


def _format_result(
    stored: Collection[int],
    new_nodes: Collection[int],
    restarts: Mapping[int, list[str]],
    copied: Collection[int],
) -> str:
    lines = [f"stored on node {format_pnns(stored)}"]
    lines += [
        f"node {pnn} is new: copy the file there, then start ctdbpyd"
        for pnn in new_nodes
        if pnn not in copied
    ]
    lines += [f"node {pnn}: the file was copied there; start ctdbpyd" for pnn in copied]
    lines += [f"node {pnn}: restart ctdbpyd there for {', '.join(names)}" for pnn, names in restarts.items()]
    if any(name in rollout.NEED_FULL_RESTART for names in restarts.values() for name in names):
        lines.append(
            "stop all nodes before you start the first one again: all must change these settings together"
        )
    return "".join(f"{line}\n" for line in lines)
