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

from ctdbpy.admin.checks.host import read_cluster_text
from ctdbpy.admin.commands import configuration
from ctdbpy.admin.configuration.comparison import request_reports, with_file_name
from ctdbpy.admin.configuration.rollback import ROLLBACK_AFTER_S
from ctdbpy.admin.configuration.rollout import (
    NEED_FULL_RESTART,
    STORE_ON_HOST_TIMEOUT_S,
    apply_plan,
    make_plan,
)
from ctdbpy.admin.ssh import ssh_argv
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.client.nodes import Cluster
from ctdbpy.config.parsing.files import decode_text
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.cluster_file import ClusterFile
from ctdbpy.config.validation.secrets import has_secrets
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.errors import ClientError
from ctdbpy.wire.structures import ConfigurationAction, ConfigurationRequest

#: The command with which a node's administrator stores the file there. The file is its standard input.
_STORE_COMMAND: Final = "ctdbctl config apply --this-node --yes -"
_ROLLED_BACK: Final = "rolled back; the nodes keep the new file as cluster.yaml.rejected\n"


@dataclass(frozen=True, slots=True)
class ApplyOptions:
    """The options of `config apply`."""

    dry_run: bool
    skip_unreachable: bool
    via: str | None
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
        return _store_locally(session, text, source)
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
    with closing(session.connect()) as connection:
        cluster = Cluster(connection)
        plan = make_plan(
            cluster,
            text,
            source,
            skip_unreachable=options.skip_unreachable or options.via is not None,
            made_from=made_from,
        )
        changes = plan.told()
        _show_changes(session, changes, plan.warnings, options)
        if options.dry_run:
            return 0
        if changes:
            session.confirm(f"'{source}' is copied to node {_format_pnns(plan.reachable)}")
        result = apply_plan(
            cluster,
            plan,
            lambda pnn, reason: _store_by_ssh(cluster, pnn, text, reason, options.via),
            rollback_after_s=options.rollback_after_s,
        )
        _warn(result.warnings)
        failures = list(result.failed)
        if result.rolled_back:
            return _report(session, (), (), {}, failures, result.rolled_back)
        if options.via is not None:
            for pnn in (*plan.absent, *plan.fresh):
                failures += _copy_to_offline_node(options.via, pnn, plan.wanted, text, paths)
    return _report(session, plan.reachable, plan.fresh, plan.restarts(), failures)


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
    show = click.echo if not session.as_json else _to_stderr
    show("".join(f"{line}\n" for line in changes) or "every node has this configuration already\n", nl=False)
    _warn(warnings)
    if options.dry_run and session.as_json:
        session.show({"changes": changes, "warnings": warnings})


def _warn(warnings: Sequence[str]) -> None:
    for text in warnings:
        _to_stderr(f"warning: {text}")


def _report(
    session: Session,
    stored: Collection[int],
    new_nodes: Collection[int],
    restarts: Mapping[int, list[str]],
    failures: Sequence[str],
    rolled_back: str = "",
) -> int:
    answer = {"kept": sorted(stored), "new": list(new_nodes), "failed": failures, "restart": restarts}
    text = _ROLLED_BACK if rolled_back else _format_result(stored, new_nodes, restarts)
    session.show({**answer, "rolled_back": rolled_back}, lambda _answer: text)
    for failure in failures:
        _to_stderr(f"ctdbctl: {failure}")
    return 1 if failures else 0


def _format_result(
    stored: Collection[int], new_nodes: Collection[int], restarts: Mapping[int, list[str]]
) -> str:
    lines = [f"stored on node {_format_pnns(stored)}"]
    lines += [f"node {pnn} is new: copy the file there, then start ctdbpyd" for pnn in new_nodes]
    lines += [f"node {pnn}: restart ctdbpyd there for {', '.join(names)}" for pnn, names in restarts.items()]
    if any(name in NEED_FULL_RESTART for names in restarts.values() for name in names):
        lines.append(
            "stop all nodes before you start the first one again: all must change these settings together"
        )
    return "".join(f"{line}\n" for line in lines)


# -- storing it locally or by ssh ---------------------------------------------------------------------


def _store_locally(session: Session, text: str, source: Path) -> int:
    """Have this node alone store the file.

    The file may name programs that run as root: only an administrator can use the daemon's socket.
    """
    session.confirm(f"'{source}' is stored on this node")
    with closing(session.connect()) as connection:
        request = ConfigurationRequest(ConfigurationAction.STORE, text)
        reports, findings = request_reports(connection, request, [connection.pnn])
        problems = [each.text for each in findings]
        for report in reports.values():
            problems += [with_file_name(line, source) for line in report.problems.splitlines()]
        if problems:
            raise ClientError("cannot apply it, nothing was changed: " + "\n".join(problems))
        session.done(f"stored on node {connection.pnn}", kept=[connection.pnn])
    return 0


def _store_by_ssh(cluster: Cluster, pnn: int, text: str, reason: str, via: str | None) -> list[str]:
    """Log in on a node, and store the file there as its administrator. Returns the errors."""
    address = next(node.address.host for node in cluster.nodes() if node.pnn == pnn)
    carrier = shlex.split(via.format(address=address, name=pnn)) if via else [*ssh_argv(), address]
    try:
        result = subprocess.run(
            [*carrier, _STORE_COMMAND],
            input=text.encode(),
            capture_output=True,
            timeout=STORE_ON_HOST_TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as wrong:
        return [f"node {pnn}: {reason}; '{carrier[0]}' could not reach it: {wrong}"]
    if result.returncode == 0:
        return []
    said = result.stderr.decode(errors="replace").strip() or f"status {result.returncode}"
    return [f"node {pnn}: {reason}; '{carrier[0]}' could not store the file: {said}"]


def _copy_to_offline_node(via: str, pnn: int, file: ClusterFile, text: str, paths: Paths) -> list[str]:
    """Write the file on a node without a daemon, atomically. Returns the errors."""
    node = file.node(pnn)
    assert node is not None, "only nodes of the file are absent"
    path, directory = shlex.quote(str(paths.cluster)), shlex.quote(str(paths.cluster.parent))
    mode = "640" if has_secrets(file) else "644"
    script = (
        f"umask 022 && mkdir -p {directory} && umask 077 && cat >{path}.new"
        f" && chmod {mode} {path}.new && sync {path}.new"
        f" && mv {path}.new {path} && sync {directory}"
    )
    try:
        argv = [*shlex.split(via.format(address=node.address, name=node.name or node.number)), script]
        result = subprocess.run(
            argv, input=text.encode(), capture_output=True, timeout=STORE_ON_HOST_TIMEOUT_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired, ValueError, KeyError, IndexError) as wrong:
        return [f"node {pnn}: cannot copy the file there with '{via}': {wrong}"]
    if result.returncode != 0:
        said = result.stderr.decode(errors="replace").strip()
        return [f"node {pnn}: cannot copy the file there with '{via}': status {result.returncode}: {said}"]
    return []


def _format_pnns(pnns: Collection[int]) -> str:
    return ", ".join(map(str, sorted(pnns)))


def _to_stderr(text: str, *, nl: bool = True) -> None:
    click.echo(text, err=True, nl=nl)
