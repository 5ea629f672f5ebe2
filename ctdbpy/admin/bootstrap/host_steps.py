# SPDX-License-Identifier: GPL-3.0-or-later
"""The steps of `cluster init` on each host. They arrive as JSON, through `ctdbctl cluster new-host`.

    {"do": "look"}                                  report facts about the host
    {"do": "storage"}                               try the storage driver for the host's mounts
    {"do": "check", "text", "key_ids", "probe"}     list problems that keep it from being a node
    {"do": "store", "text", "keys"}                 write the files, and the "unfinished" marker
    {"do": "start"}                                 start the daemon, now and at each boot
    {"do": "finish"}                                remove the marker: the cluster works

Each step is idempotent. The marker tells a later run that it may replace the files of an unfinished one.
"""

from __future__ import annotations

import os
import select
import sys
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

from ctdbpy.admin.bootstrap import host_facts
from ctdbpy.admin.checks.programs import output_of
from ctdbpy.admin.configuration.storage_driver import probe_driver
from ctdbpy.client.connection import Connection, NoDaemon
from ctdbpy.config.key_file import MODE
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError, CtdbpyError, ProgramError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.programs import run_program
from ctdbpy.wire.cluster_keys import parse_keys
from ctdbpy.wire.controls import Control

_FILE_MODE: Final = 0o644
_MARKER_TEXT: Final = (
    "`ctdbctl cluster init` has not finished. Run it again on the host where it was started.\n"
    "If the cluster works all the same, remove this file on all nodes.\n"
)
_SYSTEMD: Final = Path("/run/systemd/system")
_UNITS: Final = ("ctdbpyd", "ctdbpy-exporter")
#: Longer than the time that the unit gives the daemon.
_START_TIMEOUT_S: Final = 150.0
_STOP_TIMEOUT_S: Final = 60.0


def handle_request(paths: Paths, request: dict[str, Any]) -> dict[str, Any]:
    """Do one step, and return the reply. Raises ClientError."""
    try:
        match request["do"]:
            case "look":
                return asdict(host_facts.collect_report(paths))
            case "storage":
                return probe_driver()
            case "check":
                expected = host_facts.PlannedFiles(
                    request["text"], tuple(request["key_ids"]), request["probe"]
                )
                return {"problems": list(host_facts.problems(paths, expected))}
            case "store":
                _store(paths, request["text"], request["keys"])
            case "start":
                _start(paths)
            case "finish":
                host_facts.unfinished_marker(paths).unlink(missing_ok=True)
            case other:
                raise ClientError(
                    f"cannot do {other!r}: install the same package here as where you run 'cluster init'"
                )
    except OSError as error:
        name = error.filename2 or error.filename
        raise ClientError(f"cannot write '{name}': {error.strerror}") from error
    return {}


def _store(paths: Paths, text: str, keys: str) -> None:
    """Write the files. First stop a daemon that an unfinished run started with different files."""
    expected = host_facts.PlannedFiles(text, tuple(key.id for key in parse_keys(keys, "the new key")))
    if host_facts.has_files(paths, expected):
        return
    # A host may have changed since it was checked.
    if problem := next(host_facts.problems(paths, expected), ""):
        raise ClientError(problem)
    paths.cluster.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
    replace_file(host_facts.unfinished_marker(paths), _MARKER_TEXT.encode(), _FILE_MODE)
    _stop(paths)
    # The quorum configuration of the unfinished cluster would otherwise apply to the new one.
    for old in (*paths.state.glob("quorum.*"), *paths.persistent.glob("ctdb.tdb.*")):
        old.unlink(missing_ok=True)
    replace_file(paths.cluster_key, keys.encode(), MODE)
    replace_file(paths.cluster, text.encode(), _FILE_MODE)


def _stop(paths: Paths) -> None:
    """Stop the daemon if it runs, and wait for it to exit."""
    try:
        with Connection(paths.socket) as connection:
            process = os.pidfd_open(connection.control(Control.GET_PID).status)
            # It may exit before it answers.
            with suppress(CtdbpyError):
                connection.control(Control.SHUTDOWN)
    except (NoDaemon, ProcessLookupError):
        return
    with open(process, "rb", buffering=0):
        if not select.select([process], [], [], _STOP_TIMEOUT_S)[0]:
            raise ClientError(
                f"the daemon does not exit within {_STOP_TIMEOUT_S:g} s; stop it, and try again"
            )


def _start(paths: Paths) -> None:
    if _SYSTEMD.is_dir():
        with suppress(ClientError):  # Units that have not failed cannot be reset.
            _run(["systemctl", "reset-failed", *_UNITS])
        try:
            _run(["systemctl", "enable", "--now", *_UNITS])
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


def _run(args: list[str]) -> None:
    try:
        result = run_program(args, timeout_s=_START_TIMEOUT_S)
    except ProgramError as error:
        raise ClientError(f"cannot start the daemon: {error}") from error
    if result.status:
        raise ClientError(f"cannot start the daemon: {result.errors.strip() or result.failure}")
