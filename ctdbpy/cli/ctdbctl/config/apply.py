# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl config apply`: distribute a cluster file to every node.

First all nodes check the file, then all store it, then all apply the changes that need no restart.
"""

from __future__ import annotations

import shlex
import subprocess
import sys
from collections.abc import Collection, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import click

from ctdbpy.admin.checks.host import cluster_text_of
from ctdbpy.admin.commands import configuration
from ctdbpy.admin.configuration.comparison import ask_nodes, with_name
from ctdbpy.admin.configuration.rollback import ROLLBACK_AFTER_S
from ctdbpy.admin.configuration.rollout import KEEP_THERE_S, TOGETHER, carry_out, make_plan
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.cli.ctdbctl.node.hosts import login
from ctdbpy.client.nodes import Cluster
from ctdbpy.config.parsing.files import decode_text
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.cluster_file import ClusterFile
from ctdbpy.config.validation.secrets import has_secrets
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.errors import ClientError
from ctdbpy.wire.structures import ConfigurationAction, ConfigurationRequest

#: The command with which a node's administrator stores the file there. The file is its standard input.
_KEEP: Final = "ctdbctl config apply --this-node --yes -"
_ROLLED_BACK: Final = "rolled back; the nodes keep the new file as cluster.yaml.rejected\n"


@dataclass(frozen=True, slots=True)
class Ways:
    """The options of `config apply`."""

    only_say: bool
    skip_unreachable: bool
    via: str | None
    this_node: bool = False
    rollback_after_s: int = ROLLBACK_AFTER_S


def apply_file(session: Session, paths: Paths, file: Path | None, ways: Ways) -> int:
    """Apply the file, and print the outcome. Returns the exit code.

    Raises ClientError and ConfigError. The text says whether some nodes have stored the file already.
    """
    if session.api and (file is None or ways.this_node or ways.via is not None):
        raise click.UsageError("with --api, give a FILE, and neither --via nor --this-node")
    source = file or paths.cluster
    text = decode_text(sys.stdin.buffer.read(), "-") if str(source) == "-" else cluster_text_of(source)
    if session.api:
        return _apply_by_api(session, text, source, ways)
    if ways.this_node:
        read_cluster(text, str(source))
        return _keep_here(session, text, source)
    return apply_text(session, paths, text, source, ways)


def apply_text(
    session: Session, paths: Paths, text: str, source: Path, ways: Ways, *, made_from: str | None = None
) -> int:
    """Apply a file's text through this node's daemon, as `apply_file` does. made_from: See `make_plan`."""
    with closing(session.connect()) as connection:
        cluster = Cluster(connection)
        plan = make_plan(
            cluster,
            text,
            source,
            skip_unreachable=ways.skip_unreachable or ways.via is not None,
            made_from=made_from,
        )
        said = plan.told()
        _show_changes(session, said, plan.warnings, ways)
        if ways.only_say:
            return 0
        if said:
            session.confirm(f"'{source}' is copied to node {_numbers(plan.reachable)}")
        done = carry_out(
            cluster,
            plan,
            lambda pnn, why: _keep_there(cluster, pnn, text, why, ways.via),
            rollback_after_s=ways.rollback_after_s,
        )
        _warn(done.warnings)
        failures = list(done.failed)
        if done.rolled_back:
            return _report(session, (), (), {}, failures, done.rolled_back)
        if ways.via is not None:
            for pnn in (*plan.absent, *plan.fresh):
                failures += _bring(ways.via, pnn, plan.wanted, text, paths)
    return _report(session, plan.reachable, plan.fresh, plan.restarts(), failures)


def _apply_by_api(session: Session, text: str, source: Path, ways: Ways) -> int:
    skips = ways.skip_unreachable
    plan = session.run(configuration.apply, text=text, dry_run=True, skip_unreachable=skips)
    said = plan.changes
    _show_changes(session, said, plan.warnings, ways)
    if ways.only_say:
        return 0
    if said:
        session.confirm(f"'{source}' is copied to the nodes")
    done = session.run(
        configuration.apply, text=text, skip_unreachable=skips, rollback_after_s=ways.rollback_after_s
    )
    _warn([each for each in done.warnings if each not in plan.warnings])
    restarts = {each.node: list(each.settings) for each in done.restart}
    return _report(session, done.kept, done.new, restarts, done.failed, done.rolled_back)


def _show_changes(session: Session, said: Sequence[str], warnings: Sequence[str], ways: Ways) -> None:
    show = click.echo if not session.as_json else _to_stderr
    show("".join(f"{line}\n" for line in said) or "every node has this configuration already\n", nl=False)
    _warn(warnings)
    if ways.only_say and session.as_json:
        session.show({"changes": said, "warnings": warnings})


def _warn(warnings: Sequence[str]) -> None:
    for text in warnings:
        _to_stderr(f"warning: {text}")


def _report(
    session: Session,
    kept: Collection[int],
    fresh: Collection[int],
    restarts: Mapping[int, list[str]],
    failures: Sequence[str],
    rolled_back: str = "",
) -> int:
    answer = {"kept": sorted(kept), "new": list(fresh), "failed": failures, "restart": restarts}
    told = _ROLLED_BACK if rolled_back else _outcome(kept, fresh, restarts)
    session.show({**answer, "rolled_back": rolled_back}, lambda _answer: told)
    for failure in failures:
        _to_stderr(f"ctdbctl: {failure}")
    return 1 if failures else 0


def _outcome(kept: Collection[int], fresh: Collection[int], restarts: Mapping[int, list[str]]) -> str:
    lines = [f"stored on node {_numbers(kept)}"]
    lines += [f"node {pnn} is new: copy the file there, then start ctdbpyd" for pnn in fresh]
    lines += [f"node {pnn}: restart ctdbpyd there for {', '.join(names)}" for pnn, names in restarts.items()]
    if any(name in TOGETHER for names in restarts.values() for name in names):
        lines.append(
            "stop all nodes before you start the first one again: all must change these settings together"
        )
    return "".join(f"{line}\n" for line in lines)


# -- storing it locally or by ssh ---------------------------------------------------------------------


def _keep_here(session: Session, text: str, source: Path) -> int:
    """Have this node alone store the file.

    The file may name programs that run as root: only an administrator can use the daemon's socket.
    """
    session.confirm(f"'{source}' is stored on this node")
    with closing(session.connect()) as connection:
        request = ConfigurationRequest(ConfigurationAction.STORE, text)
        reports, findings = ask_nodes(connection, request, [connection.pnn])
        problems = [each.text for each in findings]
        for report in reports.values():
            problems += [with_name(line, source) for line in report.problems.splitlines()]
        if problems:
            raise ClientError("cannot apply it, nothing was changed: " + "\n".join(problems))
        session.done(f"stored on node {connection.pnn}", kept=[connection.pnn])
    return 0


def _keep_there(cluster: Cluster, pnn: int, text: str, why: str, via: str | None) -> list[str]:
    """Log in on a node, and store the file there as its administrator. Returns the errors."""
    address = next(node.address.host for node in cluster.nodes() if node.pnn == pnn)
    carrier = shlex.split(via.format(address=address, name=pnn)) if via else [*login(), address]
    try:
        done = subprocess.run(
            [*carrier, _KEEP], input=text.encode(), capture_output=True, timeout=KEEP_THERE_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as wrong:
        return [f"node {pnn}: {why}; '{carrier[0]}' could not reach it: {wrong}"]
    if done.returncode == 0:
        return []
    said = done.stderr.decode(errors="replace").strip() or f"status {done.returncode}"
    return [f"node {pnn}: {why}; '{carrier[0]}' could not store the file: {said}"]


def _bring(via: str, pnn: int, wanted: ClusterFile, text: str, paths: Paths) -> list[str]:
    """Write the file on a node without a daemon, atomically. Returns the errors."""
    node = wanted.node(pnn)
    assert node is not None, "only nodes of the file are absent"
    path, directory = shlex.quote(str(paths.cluster)), shlex.quote(str(paths.cluster.parent))
    mode = "640" if has_secrets(wanted) else "644"
    script = (
        f"umask 022 && mkdir -p {directory} && umask 077 && cat >{path}.new"
        f" && chmod {mode} {path}.new && sync {path}.new"
        f" && mv {path}.new {path} && sync {directory}"
    )
    try:
        argv = [*shlex.split(via.format(address=node.address, name=node.name or node.number)), script]
        done = subprocess.run(
            argv, input=text.encode(), capture_output=True, timeout=KEEP_THERE_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired, ValueError, KeyError, IndexError) as wrong:
        return [f"node {pnn}: cannot copy the file there with '{via}': {wrong}"]
    if done.returncode != 0:
        said = done.stderr.decode(errors="replace").strip()
        return [f"node {pnn}: cannot copy the file there with '{via}': status {done.returncode}: {said}"]
    return []


def _numbers(pnns: Collection[int]) -> str:
    return ", ".join(map(str, sorted(pnns)))


def _to_stderr(text: str, *, nl: bool = True) -> None:
    click.echo(text, err=True, nl=nl)
