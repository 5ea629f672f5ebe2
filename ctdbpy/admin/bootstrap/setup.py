# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks and installs a new cluster, by sending `host_steps` to all its hosts.

This host gets its files first, and its "unfinished" marker is removed last. So an interrupted run can always
be repeated here.
"""

from __future__ import annotations

import fcntl
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any, Concatenate, Final, ParamSpec, TypeVar

from ctdbpy.admin.bootstrap import host_needs, host_sessions, host_steps
from ctdbpy.admin.bootstrap.host_needs import HostNeeds
from ctdbpy.admin.bootstrap.plan import SOURCE, HostReport, InitAnswers, NewNode, cluster_file, strip_location
from ctdbpy.admin.configuration import arbiter
from ctdbpy.admin.configuration.cluster_keys import generate_key
from ctdbpy.admin.configuration.storage_driver import NO_QUORUM, choose_driver
from ctdbpy.client.connection import TimeUp
from ctdbpy.client.nodes import Cluster
from ctdbpy.config.key_file import read_keys
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.parsing.files import read_text
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.cluster_file import ClusterFile, ClusterNode, RawSetting
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.config.yaml.writer import format_cluster
from ctdbpy.diagnosis.checks.peers import Clocks, Versions, clock_ahead_s
from ctdbpy.diagnosis.checks.registry import Scope, run_checks
from ctdbpy.diagnosis.health.link_security import query_security_notes
from ctdbpy.errors import ClientError, ConfigError
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import SAMBA
from ctdbpy.runtime.node import Node
from ctdbpy.wire.cluster_keys import ClusterKey, keys_text
from ctdbpy.wire.link_security import LinkSecurity

_P = ParamSpec("_P")
_NodeT = TypeVar("_NodeT", NewNode, ClusterNode)

UNCHANGED_PREFIX: Final = "cannot make the cluster, nothing was changed: "
#: All nodes of a new cluster have its key.
_SECURE_SETTINGS: Final = (RawSetting("cluster", "link security", LinkSecurity.REQUIRE.value),)
#: A new cluster is healthy in seconds, unless something is wrong. Busy hosts may take longer.
_HEALTHY_TIMEOUT_S: Final = 60.0
_RETRY_PREFIX: Final = "cannot make the cluster; after the repair run 'ctdbctl cluster init' again: "


@dataclass(frozen=True, slots=True)
class ClusterSetup:
    """The configuration and keys to install on all hosts."""

    file: ClusterFile
    keys: tuple[ClusterKey, ...]
    key_source: str

    @property
    def text(self) -> str:
        return format_cluster(self.file)


def load_unfinished_setup(paths: Paths) -> ClusterSetup | None:
    """Load the files that an unfinished run wrote on this host. None if it wrote none."""
    text, keys = read_text(paths.cluster), read_keys(paths.cluster_key)
    if text is None or not keys:
        return None
    return ClusterSetup(read_cluster(text, SOURCE), keys, "of the earlier run")


def plan_setup(
    paths: Paths, nodes: Sequence[NewNode], reports: Sequence[HostReport], answers: InitAnswers, key_file: str
) -> ClusterSetup:
    """Generate the files. Raises ClientError, ConfigError."""
    _validate_quorum(answers, len(nodes))
    file = cluster_file(nodes, reports, answers, _SECURE_SETTINGS)
    try:
        read_cluster(format_cluster(file), SOURCE)
    except ConfigError as error:
        raise ClientError(
            UNCHANGED_PREFIX + "\n".join(map(strip_location, str(error).split("\n")))
        ) from error
    keys, source = _load_or_generate_keys(key_file, paths)
    return ClusterSetup(file, keys, source)


def _validate_quorum(answers: InitAnswers, count: int) -> None:
    if answers.quorum == "lock" and not answers.lock:
        raise ClientError(f"{UNCHANGED_PREFIX}quorum 'lock' needs a lock; name it with --lock")
    if answers.arbiter and count != 2:
        raise ClientError(f"{UNCHANGED_PREFIX}an arbiter is for two nodes, not {count}; leave out --arbiter")
    if count == 2 and not (answers.lock or answers.quorum or answers.arbiter):
        raise ClientError(
            f"{UNCHANGED_PREFIX}two nodes need a lock on the cluster file system, or both serve when they "
            "lose each other, and destroy data; name it with --lock FILE, or add --arbiter or a third node"
        )


def _load_or_generate_keys(source: str, paths: Paths) -> tuple[tuple[ClusterKey, ...], str]:
    """The cluster's keys, and where they come from. Raises ConfigError."""
    file = Path(source) if source else paths.cluster_key
    if keys := read_keys(file):
        return keys, f"from '{file}'"
    if source:
        raise ConfigError(f"cannot read '{file}': there is no such file")
    return (generate_key(()),), "new"


def collect_reports(
    nodes: Sequence[NewNode | ClusterNode], progress: Callable[[str], None]
) -> list[HostReport]:
    """Collect the reports of all hosts. Raises ClientError with the problems of all of them."""
    if not any(is_local_address(node.address) for node in nodes):
        raise ClientError(
            f"{UNCHANGED_PREFIX}this host has none of the addresses "
            f"{', '.join(node.address for node in nodes)}; run this on one of the nodes, and name it, too: "
            "--node NAME=ADDRESS"
        )
    progress(f"{len(nodes)} hosts have answered")
    reports = compare_hosts(nodes, UNCHANGED_PREFIX)
    raise_problems(UNCHANGED_PREFIX, nodes, [[each.taken] for each in reports])
    return reports


def compare_hosts(nodes: Sequence[NewNode | ClusterNode], prefix: str) -> list[HostReport]:
    """The hosts' reports. Raises ClientError with this prefix if their releases or clocks differ."""
    began_us = time.time_ns() // 1000
    replies = request_all(nodes, prefix, host_steps.look)
    ended_us = time.time_ns() // 1000
    reports = [HostReport.from_data(each) for each in replies]
    hosts = dict(zip(map(_host_label, nodes), reports, strict=True))
    releases = {host: each.release for host, each in hosts.items()}
    samba = {host: each.samba for host, each in hosts.items() if each.samba}
    ahead_s = {host: clock_ahead_s(each.wall_us, began_us, ended_us) for host, each in hosts.items()}
    facts = (Versions({"ctdbpy": releases, "Samba": samba}), Clocks("this host", ahead_s))
    if texts := [str(finding) for each in facts for finding in run_checks(each, Scope.INIT)]:
        raise ClientError(prefix + "\n".join(texts))
    return reports


def add_storage_driver(
    nodes: Sequence[NewNode], answers: InitAnswers, progress: Callable[[str], None]
) -> tuple[InitAnswers, str]:
    """Add the driver that works on all hosts, unless the answers name one. Also returns a note, or ""."""
    if answers.storage_driver or len(nodes) < 2:
        return answers, ""
    progress("the storage driver is tried")
    probes = dict(
        zip(map(_host_label, nodes), request_all(nodes, UNCHANGED_PREFIX, host_steps.storage), strict=True)
    )
    choice = choose_driver(probes, NO_QUORUM if answers.quorum == "none" else "")
    return replace(answers, storage_driver=choice.setting), choice.note


def check_all(setup: ClusterSetup, progress: Callable[[str], None], *, share_path: str = "") -> None:
    """Have each host check the files. Raises ClientError with the problems of all hosts.

    share_path: the directory of a first share, or "".
    """
    nodes = setup.file.nodes
    if setup.file.arbiter:
        try:
            arbiter.check_host(setup.file.arbiter, setup.file)
        except ClientError as error:
            raise ClientError(f"{UNCHANGED_PREFIX}{error}") from None
    progress(f"{len(nodes)} hosts have checked the files")
    with probe_file(setup.file.lock if len(nodes) > 1 else "", UNCHANGED_PREFIX) as probe:
        key_ids = [key.id for key in setup.keys]
        replies = request_all(
            nodes, UNCHANGED_PREFIX, host_steps.check, text=setup.text, key_ids=key_ids, probe=probe
        )
    needs = {node: _first_needs(setup.file, node, share_path) for node in nodes}
    lacks = find_lacks(needs, UNCHANGED_PREFIX)
    problems = [reply["found"] + own for reply, own in zip(replies, lacks, strict=True)]
    raise_problems(UNCHANGED_PREFIX, nodes, problems)


def _first_needs(file: ClusterFile, node: ClusterNode, share_path: str) -> HostNeeds:
    needs = host_needs.derive(file, node.number, Document(), scripts=[SAMBA] if share_path else [])
    if share_path and len(file.nodes) > 1:
        return replace(needs, shared_directories=[share_path])
    return needs


def find_lacks(needs: Mapping[_NodeT, HostNeeds], prefix: str) -> list[list[str]]:
    """For each host in turn, what it lacks. Raises ClientError with `prefix` if some cannot be asked."""
    requests = [{"do": host_steps.lacks.__name__, "needs": asdict(each)} for each in needs.values()]
    return [reply["found"] for reply in _send_all(list(needs), prefix, requests)]


@contextmanager
def probe_file(lock: str, prefix: str) -> Iterator[str]:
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
        raise ClientError(f"{prefix}cannot lock a file in '{directory}': {error.strerror}") from error


def install(setup: ClusterSetup, paths: Paths, progress: Callable[[str], None]) -> None:
    """Write the files, locally first, and start the daemons. Idempotent. Raises ClientError."""
    nodes = _this_host_last(setup.file.nodes)
    _make_lock_directory(setup.file.lock)
    for batch in (nodes[-1:], nodes[:-1]):
        progress(f"the files are on {names_of(batch)}")
        request_all(batch, _RETRY_PREFIX, host_steps.store, text=setup.text, keys=keys_text(setup.keys))
    if setup.file.arbiter:
        progress("the arbiter answers")
        try:
            arbiter.install(paths, setup.file.arbiter, setup.file)
        except ClientError as error:
            raise ClientError(f"{_RETRY_PREFIX}{error}") from None
    progress("the daemons have started")
    request_all(nodes, _RETRY_PREFIX, host_steps.start)


def _make_lock_directory(lock: str) -> None:
    """Make the directory of a lock file. All nodes see it: `check_all` has verified that."""
    if lock.startswith("/"):
        try:
            Path(lock).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise ClientError(
                f"{UNCHANGED_PREFIX}cannot make '{error.filename}': {error.strerror}"
            ) from error


def finish(setup: ClusterSetup, cluster: Cluster, *, wait: bool) -> bool:
    """Remove the "unfinished" markers. With `wait`, only if the cluster becomes healthy; False if not."""
    cluster.limit_s = _HEALTHY_TIMEOUT_S
    if wait:
        try:
            cluster.wait_healthy()
            cluster.until(
                "all links are secure", lambda: not query_security_notes(cluster.connection) or None
            )
            if setup.file.arbiter:
                arbiter.wait_ready(cluster, setup.file.arbiter)
        except TimeUp:
            return False
    nodes = _this_host_last(setup.file.nodes)
    for batch in (nodes[:-1], nodes[-1:]):
        request_all(batch, _RETRY_PREFIX, host_steps.finish)
    return True


def request_all(
    nodes: Sequence[NewNode | ClusterNode],
    prefix: str,
    step: Callable[Concatenate[Node, _P], Any],
    /,
    *args: _P.args,
    **kwargs: _P.kwargs,
) -> list[Any]:
    """Run a step on all hosts in parallel.

    Raises ClientError with `prefix` and the problems of all of them.
    """
    assert not args
    return _send_all(nodes, prefix, [{"do": step.__name__, **kwargs}] * len(nodes))


def _send_all(
    nodes: Sequence[NewNode | ClusterNode], prefix: str, requests: list[dict[str, Any]]
) -> list[Any]:
    def send(node: NewNode | ClusterNode, request: dict[str, Any]) -> Any:
        try:
            return host_sessions.ask(node.address, request)
        except ClientError as error:
            return {"problems": [str(error)]}

    with ThreadPoolExecutor(len(nodes) or 1) as pool:
        replies = list(pool.map(send, nodes, requests))
    raise_problems(prefix, nodes, [each.get("problems", []) for each in replies])
    return replies


def raise_problems(prefix: str, nodes: Sequence[NewNode | ClusterNode], problems: list[list[str]]) -> None:
    """Raise ClientError with `prefix` if there are any. problems: for each node in turn."""
    texts = [
        f"{_host_label(node)}: {line}"
        for node, own in zip(nodes, problems, strict=True)
        for problem in own
        for line in problem.splitlines()
    ]
    if texts:
        raise ClientError("\n".join((prefix.rstrip(), *texts)) if len(texts) > 1 else prefix + texts[0])


def _host_label(node: NewNode | ClusterNode) -> str:
    if node.name and node.address:
        return f"{node.name} ({node.address})"
    return node.name or node.address


def names_of(nodes: Iterable[ClusterNode]) -> str:
    return ", ".join(node.name or node.address for node in nodes)


def _this_host_last(nodes: Sequence[ClusterNode]) -> list[ClusterNode]:
    return sorted(nodes, key=lambda node: is_local_address(node.address))
