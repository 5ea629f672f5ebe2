# SPDX-License-Identifier: GPL-3.0-or-later
"""The node actions that make a host a node, for `cluster init`, `node add`, `node replace` and a restore.

No daemon runs there yet, so they arrive by ssh, as `cluster new-host`. They write any file as root, so a
daemon must never offer them. Each is idempotent. The "unfinished" marker tells a later run that it may
replace the files of an earlier one. `cluster force-quorum` sends its steps in the same way.
"""

from __future__ import annotations

import base64
import os
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final, TypedDict

from ctdbpy import syscalls
from ctdbpy.admin.bootstrap import host_facts, host_lacks, lost_majority, peer_comparison
from ctdbpy.admin.bootstrap.host_needs import HostNeeds
from ctdbpy.admin.bootstrap.plan import SOURCE
from ctdbpy.admin.configuration.storage_driver import probe_driver
from ctdbpy.backup.collection import HostFile
from ctdbpy.backup.installation import write_files
from ctdbpy.client.connection import Connection, NoDaemon
from ctdbpy.config.key_file import MODE
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.cluster_file import ClusterFile
from ctdbpy.config.validation.secrets import has_secrets
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.daemon.files import own_address
from ctdbpy.daemon.files.history_file import formed_marker, mark_formed
from ctdbpy.daemon.files.rollback_file import restore_at_start
from ctdbpy.diagnosis.checks.programs import output_of
from ctdbpy.diagnosis.checks.second_path import find_obstacle
from ctdbpy.errors import ClientError, CtdbpyError, ProgramError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.host.process.file_users import end_users
from ctdbpy.programs import run_program
from ctdbpy.runtime import script_setup
from ctdbpy.runtime.node import Node
from ctdbpy.system.host import UNITS
from ctdbpy.waiting import readable
from ctdbpy.wire.cluster_keys import parse_keys
from ctdbpy.wire.controls import Control

_FILE_MODE: Final = 0o644
_MARKER_TEXT: Final = (
    "`ctdbctl cluster init`, `node add` or `node replace` has not finished.\n"
    "Run it again on the host where it was started.\n"
    "If the cluster works all the same, remove this file on all nodes.\n"
)
_SYSTEMD: Final = Path("/run/systemd/system")
#: Longer than the time that the unit gives the daemon.
_START_TIMEOUT_S: Final = 150.0
_STOP_TIMEOUT_S: Final = 60.0


class CopiedFile(TypedDict):
    """A `HostFile` for JSON. Its content is in base64."""

    path: str
    content: str
    target: str
    mode: int
    owner: str
    group: str
    is_secret: bool


def encode_file(file: HostFile) -> CopiedFile:
    """A file for `store`."""
    return CopiedFile(
        path=file.path,
        content=base64.b64encode(file.content).decode(),
        target=file.target,
        mode=file.mode,
        owner=file.owner,
        group=file.group,
        is_secret=file.is_secret,
    )


def handle_request(request: dict[str, Any]) -> dict[str, Any]:
    """Run the step that `do` names, with the other fields as its arguments. Raises CtdbpyError."""
    name = request.pop("do")
    if (step := _STEPS.get(name)) is None:
        raise ClientError(f"cannot do {name!r}: install the same package here as on the other hosts")
    try:
        return step(Node.from_environment(os.environ), **request) or {}
    except OSError as error:
        raise ClientError(f"cannot write '{error.filename2 or error.filename}': {error.strerror}") from error


def look(node: Node) -> dict[str, Any]:
    """Report facts about the host."""
    return asdict(host_facts.collect_report(_paths(node)))


def storage(_node: Node) -> dict[str, Any]:
    """Try the storage driver for the host's mounts."""
    return probe_driver()


def second_path(_node: Node, *, addresses: dict[str, str], port: int) -> dict[str, Any]:
    """Try these second addresses, which are given by the nodes' private ones."""
    return {"obstacle": find_obstacle(next(filter(is_local_address, addresses)), addresses, port)}


def lacks(_node: Node, *, needs: dict[str, Any]) -> dict[str, Any]:
    """List what the host lacks of these `HostNeeds`."""
    return {"found": list(host_lacks.find_lacks(HostNeeds(**needs)))}


def check(node: Node, *, text: str, key_ids: list[str], probe: str, joins: bool = False) -> dict[str, Any]:
    """List the problems that keep the host from being a node with this cluster file."""
    planned = host_facts.PlannedFiles(text, tuple(key_ids), probe, joins)
    return {"found": list(host_facts.problems(_paths(node), planned))}


def compare(_node: Node, *, offer: peer_comparison.Offer) -> dict[str, Any]:
    """List what the host would serve differently from the other nodes."""
    return {"found": list(peer_comparison.find_problems(offer))}


def store(node: Node, *, text: str, keys: str, files: Sequence[CopiedFile] = (), joins: bool = False) -> None:
    """Write the files and the marker. First stop a daemon that an unfinished run started with other files."""
    paths = _paths(node)
    key_ids = tuple(key.id for key in parse_keys(keys, "the new key")) if keys else ()
    expected = host_facts.PlannedFiles(text, key_ids, joins=joins)
    is_stored = host_facts.has_files(paths, expected)
    if is_stored and not joins:
        return
    # A host may have changed since it was checked.
    if problem := next(host_facts.problems(paths, expected), ""):
        raise ClientError(problem)
    paths.cluster.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
    replace_file(host_facts.unfinished_marker(paths), _MARKER_TEXT.encode(), _FILE_MODE)
    write_files(map(_decode, files), paths.var / "before-node-add")
    if joins:
        mark_formed(formed_marker(paths.cluster))
    if is_stored:
        return
    _stop(paths)
    if not joins:
        formed_marker(paths.cluster).unlink(missing_ok=True)
        # The quorum configuration of the unfinished cluster would otherwise apply to the new one.
        state_files = (*paths.state.glob("quorum.*"), *paths.state.glob("pending-fences.*"))
        for old in (*state_files, *paths.persistent.glob("ctdb.tdb.*")):
            old.unlink(missing_ok=True)
    if keys:
        replace_file(paths.cluster_key, keys.encode(), MODE)
    replace_file(
        paths.cluster, text.encode(), 0o640 if has_secrets(read_cluster(text, SOURCE)) else _FILE_MODE
    )


def start(node: Node) -> None:
    """Start the daemon, now and at each boot. It starts the servers of its event scripts."""
    script_setup.disable_all_units(node)
    _start(_paths(node))


def finish(node: Node) -> None:
    """Remove the marker: the node works."""
    host_facts.unfinished_marker(_paths(node)).unlink(missing_ok=True)


def force_quorum(node: Node, *, lost: list[int], dry_run: bool) -> dict[str, Any]:
    """Stop the daemon, and delete the lost nodes from this host's files.

    Returns the new quorum rule, and the public addresses that go with those nodes.
    """
    paths = _paths(node)
    forced = lost_majority.plan(paths, lost)
    if not (dry_run or forced.is_stored):
        if _SYSTEMD.is_dir():
            _run(["systemctl", "stop", "ctdbpyd"], "stop")
        _stop(paths)
        # An edit would make a change permanent that was never confirmed.
        restore_at_start(paths.cluster)
        forced = lost_majority.plan(paths, lost)
        forced.store()
    return {"rule": forced.config.rule.text, "addresses": forced.addresses}


def start_daemon(node: Node) -> None:
    """Start the daemon, without a change of what starts at boot."""
    if _SYSTEMD.is_dir():
        _run(["systemctl", "start", "ctdbpyd"])
    else:
        _start(_paths(node))


def restart_alone(paths: Paths, file: ClusterFile) -> None:
    """Restart the only node of a cluster with this file, in which it may have another address.

    Raises CtdbpyError.
    """
    end_daemon(paths)
    try:
        own_address.store(paths, file)
    finally:
        start_daemon(Node.from_environment(os.environ))


def end_daemon(paths: Paths) -> None:
    """Stop the daemon of a cluster's only node, and kill one that hangs. Raises ClientError."""
    if _SYSTEMD.is_dir():
        _run(["systemctl", "stop", "ctdbpyd"], "stop")
    with suppress(ClientError):
        _stop(paths)
    end_users(paths.pidfile, grace_s=0)


def disable_at_boot() -> None:
    """Stop the units of a node, and do not start them at boot. Raises ClientError."""
    if _SYSTEMD.is_dir():
        _run(["systemctl", "disable", "--now", *UNITS], "stop")


def _decode(file: CopiedFile) -> HostFile:
    fields: dict[str, Any] = {**file, "content": base64.b64decode(file["content"])}
    return HostFile(**fields)


def _paths(node: Node) -> Paths:
    return Paths.from_environment(node.environ)


def _stop(paths: Paths) -> None:
    """Stop the daemon if it runs, and wait for it to exit."""
    try:
        with Connection(paths.socket) as connection:
            process = syscalls.pidfd_open(connection.control(Control.GET_PID).status)
            # It may exit before it answers.
            with suppress(CtdbpyError):
                connection.control(Control.SHUTDOWN)
    except (NoDaemon, ProcessLookupError):
        return
    with open(process, "rb", buffering=0):
        if not readable([process], _STOP_TIMEOUT_S):
            raise ClientError(
                f"the daemon does not exit within {_STOP_TIMEOUT_S:g} s; stop it, and try again"
            )


def _start(paths: Paths) -> None:
    if _SYSTEMD.is_dir():
        with suppress(ClientError):  # Units that have not failed cannot be reset.
            _run(["systemctl", "reset-failed", *UNITS])
        try:
            _run(["systemctl", "enable", "--now", *UNITS])
        except ClientError as error:
            raise ClientError(f"{error}\n{_journal_tail()}".rstrip()) from error
        return
    with suppress(NoDaemon), Connection(paths.socket):
        return
    _run([sys.executable, "-P", "-m", "ctdbpy.daemon.ctdbd"])


def _journal_tail() -> str:
    """The daemon's last log lines, from the journal."""
    argv = ["journalctl", "--unit=ctdbpyd", "--identifier=ctdbpyd", "--output=cat", "--lines=3", "--quiet"]
    return output_of(argv, _STOP_TIMEOUT_S).strip()


def _run(args: list[str], verb: str = "start") -> None:
    try:
        result = run_program(args, timeout_s=_START_TIMEOUT_S)
    except ProgramError as error:
        raise ClientError(f"cannot {verb} the daemon: {error}") from error
    if result.status:
        raise ClientError(f"cannot {verb} the daemon: {result.errors.strip() or result.failure}")


#: What `handle_request` runs, by name.
_STEPS: Final[dict[str, Callable[..., Any]]] = {
    "look": look,
    "storage": storage,
    "second_path": second_path,
    "lacks": lacks,
    "check": check,
    "compare": compare,
    "store": store,
    "start": start,
    "finish": finish,
    "force_quorum": force_quorum,
    "start_daemon": start_daemon,
}
