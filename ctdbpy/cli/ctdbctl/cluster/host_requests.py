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
from ctdbpy.admin.configuration.comparison import SKEW_S, clock_ahead_s
from ctdbpy.cli.ctdbctl.framework.other_hosts import ask_there, in_memory
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.config.parsing.addresses import host_has
from ctdbpy.config.schema.cluster_file import ClusterFile, ClusterNode
from ctdbpy.config.yaml.writer import cluster_text
from ctdbpy.errors import ClientError

#: Longer than the time that a host gives its daemon to start.
_STEP_LIMIT_S: Final = 200.0
NOTHING: Final = "cannot make the cluster, nothing was changed: "


def everywhere(nodes: Sequence[NewNode | ClusterNode], do: str, **more: object) -> list[Any]:
    """Send a request to all hosts in parallel. Returns a reply or a ClientError for each."""
    if not nodes:
        return []
    order = json.dumps({"do": do, **more}).encode()

    def give(node: NewNode | ClusterNode) -> Any:
        with in_memory() as stdin:
            stdin.write(order)
            stdin.seek(0)
            try:
                return ask_there(node.address, ["cluster", "new-host"], stdin, limit_s=_STEP_LIMIT_S)
            except ClientError as error:
                return error

    with ThreadPoolExecutor(len(nodes)) as pool:
        return list(pool.map(give, nodes))


def reports_of(session: Session, nodes: Sequence[NewNode]) -> list[HostReport]:
    """Collect the reports of all hosts. Raises ClientError with the problems of all of them."""
    session.progress(f"{len(nodes)} hosts have answered")
    began_us = time.time_ns() // 1000
    answers = everywhere(nodes, "look")
    ended_us = time.time_ns() // 1000
    need_all(nodes, (str(each) if isinstance(each, ClientError) else each["taken"] for each in answers))
    reports = [HostReport.from_data(each) for each in answers]
    own = next(report for node, report in zip(nodes, reports, strict=True) if host_has(node.address))
    need_all(nodes, (_difference(own, each, began_us, ended_us) for each in reports))
    return reports


def _difference(own: HostReport, other: HostReport, began_us: int, ended_us: int) -> str:
    """Describe a mismatch of versions or clocks between two hosts; "" if there is none."""
    if own.release != other.release:
        return f"it has ctdbpy {other.release}, and this host {own.release}; install the same package on all"
    if own.samba != other.samba and own.samba and other.samba:
        return f"it has Samba {other.samba}, and this host {own.samba}; install the same release on all"
    ahead_s = clock_ahead_s(other.wall_us, began_us, ended_us)
    if abs(ahead_s) > SKEW_S:
        way = "ahead of" if ahead_s > 0 else "behind"
        return f"its clock is {abs(ahead_s):.1f} s {way} this host's; run NTP on all hosts"
    return ""


def need_all(nodes: Sequence[NewNode | ClusterNode], problems: Iterable[str], before: str = NOTHING) -> None:
    """Raise ClientError if a host has a problem."""
    texts = [
        f"{_host(node)}: {line}"
        for node, problem in zip(nodes, problems, strict=True)
        for line in problem.split("\n")
        if line
    ]
    if texts:
        raise ClientError("\n".join((before.rstrip(), *texts)) if len(texts) > 1 else before + texts[0])


def _host(node: NewNode | ClusterNode) -> str:
    return f"{node.name} ({node.address})" if node.name else node.address


def names_of(nodes: Iterable[ClusterNode]) -> str:
    return ", ".join(node.name or node.address for node in nodes)


def check_all(session: Session, file: ClusterFile, key_ids: Sequence[str]) -> None:
    """Have each host check the files. Raises ClientError with the problems of all hosts."""
    nodes = file.nodes
    session.progress(f"{len(nodes)} hosts have checked the files")
    with _probe(file.lock if len(nodes) > 1 else "") as probe:
        answers = everywhere(nodes, "check", text=cluster_text(file), key_ids=key_ids, probe=probe)
    need_all(
        nodes,
        (str(each) if isinstance(each, ClientError) else "\n".join(each["problems"]) for each in answers),
    )


@contextmanager
def _probe(lock: str) -> Iterator[str]:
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
        raise ClientError(f"{NOTHING}cannot lock a file in '{directory}': {error.strerror}") from error
