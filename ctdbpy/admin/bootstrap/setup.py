# SPDX-License-Identifier: GPL-3.0-or-later
"""Sends a request (see `new_host`) to all hosts of a new cluster, and checks the replies."""

from __future__ import annotations

import fcntl
import json
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from ctdbpy.admin.bootstrap.plan import HostReport, NewNode
from ctdbpy.admin.checks.peers import Clocks, Versions, clock_ahead_s
from ctdbpy.admin.checks.registry import Scope, run_checks
from ctdbpy.admin.ssh import memory_file, query_ctdbctl
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.config.schema.cluster_file import ClusterFile, ClusterNode
from ctdbpy.config.yaml.writer import format_cluster
from ctdbpy.errors import ClientError

#: Longer than the time that a host gives its daemon to start.
_STEP_TIMEOUT_S: Final = 200.0
UNCHANGED_PREFIX: Final = "cannot make the cluster, nothing was changed: "


def request_all(nodes: Sequence[NewNode | ClusterNode], action: str, **params: object) -> list[Any]:
    """Send a request to all hosts in parallel. Returns a reply or a ClientError for each."""
    if not nodes:
        return []
    request = json.dumps({"do": action, **params}).encode()

    def send(node: NewNode | ClusterNode) -> Any:
        with memory_file() as stdin:
            stdin.write(request)
            stdin.seek(0)
            try:
                return query_ctdbctl(node.address, ["cluster", "new-host"], stdin, timeout_s=_STEP_TIMEOUT_S)
            except ClientError as error:
                return error

    with ThreadPoolExecutor(len(nodes)) as pool:
        return list(pool.map(send, nodes))


def collect_reports(session: Session, nodes: Sequence[NewNode]) -> list[HostReport]:
    """Collect the reports of all hosts. Raises ClientError with the problems of all of them."""
    session.progress(f"{len(nodes)} hosts have answered")
    began_us = time.time_ns() // 1000
    replies = request_all(nodes, "look")
    ended_us = time.time_ns() // 1000
    raise_on_problems(
        nodes, (str(each) if isinstance(each, ClientError) else each["taken"] for each in replies)
    )
    reports = [HostReport.from_data(each) for each in replies]
    hosts = dict(zip(map(_host_label, nodes), reports, strict=True))
    releases = {host: each.release for host, each in hosts.items()}
    samba = {host: each.samba for host, each in hosts.items() if each.samba}
    ahead_s = {host: clock_ahead_s(each.wall_us, began_us, ended_us) for host, each in hosts.items()}
    facts = (Versions({"ctdbpy": releases, "Samba": samba}), Clocks("this host", ahead_s))
    if texts := [str(finding) for each in facts for finding in run_checks(each, Scope.INIT)]:
        raise ClientError(UNCHANGED_PREFIX + "\n".join(texts))
    return reports


def raise_on_problems(
    nodes: Sequence[NewNode | ClusterNode], problems: Iterable[str], prefix: str = UNCHANGED_PREFIX
) -> None:
    """Raise ClientError if a host has a problem."""
    texts = [
        f"{_host_label(node)}: {line}"
        for node, problem in zip(nodes, problems, strict=True)
        for line in problem.split("\n")
        if line
    ]
    if texts:
        raise ClientError("\n".join((prefix.rstrip(), *texts)) if len(texts) > 1 else prefix + texts[0])


def _host_label(node: NewNode | ClusterNode) -> str:
    return f"{node.name} ({node.address})" if node.name else node.address


def names_of(nodes: Iterable[ClusterNode]) -> str:
    return ", ".join(node.name or node.address for node in nodes)


def check_all(session: Session, file: ClusterFile, key_ids: Sequence[str]) -> None:
    """Have each host check the files. Raises ClientError with the problems of all hosts."""
    nodes = file.nodes
    session.progress(f"{len(nodes)} hosts have checked the files")
    with _probe_file(file.lock if len(nodes) > 1 else "") as probe:
        replies = request_all(nodes, "check", text=format_cluster(file), key_ids=key_ids, probe=probe)
    raise_on_problems(
        nodes,
        (str(each) if isinstance(each, ClientError) else "\n".join(each["problems"]) for each in replies),
    )


@contextmanager
def _probe_file(lock: str) -> Iterator[str]:
    """Lock a file beside the cluster lock. Other hosts must see it, and fail to lock it. "" for no file."""
    if not lock.startswith("/"):
        yield ""
        return
    directory = Path(lock).parent
    while not directory.is_dir():
        directory = directory.parent
    try:
        with tempfile.NamedTemporaryFile(dir=directory, prefix=".ctdbctl-probe-") as file:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            yield file.name
    except OSError as error:
        raise ClientError(
            f"{UNCHANGED_PREFIX}cannot lock a file in '{directory}': {error.strerror}"
        ) from error
