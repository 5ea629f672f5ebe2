# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps this node's keytabs in step with the machine password, which any node may change in secrets.tdb."""

from __future__ import annotations

import ctypes
import fcntl
import os
import re
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from ctdbpy.client import databases
from ctdbpy.conditions import codes
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.runtime import checks, jobs
from ctdbpy.runtime.declarations import Outcome
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.servers.domain import ads, membership
from ctdbpy.servers.domain.subject import UPDATE_KEYTABS
from ctdbpy.wire.controls import Control

#: Samba has these parameters since 4.21.
_SYNC_KEYTABS: Final = "sync machine password to keytab"
_SYNC_SCRIPT: Final = "sync machine password script"
_TIMEOUT_S: Final = 120.0


def run(node: Node, event: Event) -> None:
    """Handle an event. A job does the update, because a domain controller may be slow."""
    if event.name == "monitor":
        jobs.follow(node, UPDATE_KEYTABS)
    elif event.name == "startup":
        # The script may have been disabled for a while.
        with checks.tolerate_check_errors(node):
            jobs.trigger(node, UPDATE_KEYTABS)


def update(node: Node) -> Outcome:
    """Write the keytabs."""
    try:
        _update(node.state_dir("keytabs"))
    except (CtdbpyError, OSError) as error:
        return Outcome([codes.KEYTABS_FAILING(error=str(error))], needs_retry=True)
    return Outcome()


def secrets_seqnum(node: Node) -> int:
    """0 if it is unknown, as before Samba's first start."""
    try:
        with membership.connect(node) as connection:
            return int(
                connection.ask(
                    Control.GET_DB_SEQNUM, databases.find_database(connection, "secrets.tdb").db_id
                )
            )
    except CtdbpyError:
        return 0


def _update(state_dir: Path) -> None:
    parameters = ads.global_parameters()
    if not ads.configured_realm(parameters):
        return
    if _SYNC_SCRIPT not in parameters:
        _create({})
        return
    # Since 4.21, `net` does not add a key if the keytab has another one with that kvno, or with kvno 0. Both
    # happen when a new account starts again at kvno 1. So `net` writes new files. Copying them loses nothing,
    # because these releases remove all foreign entries anyway.
    with tempfile.TemporaryDirectory(dir=state_dir) as directory:
        overrides, keytabs = _redirect(parameters, Path(directory))
        # With that script, each node would make all other nodes update their keytabs again.
        _create({**overrides, _SYNC_SCRIPT: ""})
        for new, keytab in keytabs.items():
            if new.exists():
                _overwrite(keytab, new.read_bytes())


def _create(overrides: Mapping[str, str]) -> None:
    ads.run("keytab", "create", "--machine-pass", overrides=overrides, timeout_s=_TIMEOUT_S)


def _redirect(parameters: Mapping[str, str], directory: Path) -> tuple[dict[str, str], dict[Path, str]]:
    """Parameters that make `net` write into `directory`, and the keytab that each file there stands for."""
    keytabs: dict[Path, str] = {}

    def substitute(keytab: str) -> str:
        path = re.sub("^(WR)?FILE:", "", keytab)
        if not path.startswith("/"):
            return keytab  # "disabled", or a mistake that `net` reports.
        new = directory / str(len(keytabs))
        keytabs[new] = path
        return str(new)

    # testparm quotes only items with spaces, but Samba also splits unquoted ones at commas.
    if items := re.findall(r'"[^"]*"|\S+', parameters.get(_SYNC_KEYTABS, "")):
        parts = (item.strip('"').partition(":") for item in items)
        value = " ".join(f'"{substitute(name)}{colon}{options}"' for name, colon, options in parts)
        return {_SYNC_KEYTABS: value}, keytabs
    method = parameters.get("kerberos method", "")
    if "keytab" not in method:
        return {}, {}
    keytab = parameters["dedicated keytab file"] if method == "dedicated keytab" else _system_keytab()
    return {"kerberos method": "dedicated keytab", "dedicated keytab file": substitute(keytab)}, keytabs


def _system_keytab() -> str:
    """The default keytab by krb5.conf and its includes. Samba's packages bring the library, but not klist."""
    krb5, context, name = ctypes.CDLL("libkrb5.so.3"), ctypes.c_void_p(), ctypes.create_string_buffer(4096)
    try:
        if krb5.krb5_init_context(ctypes.byref(context)) or krb5.krb5_kt_default_name(
            context, name, len(name)
        ):
            raise ServiceError("cannot find the default keytab: check /etc/krb5.conf")
    finally:
        krb5.krb5_free_context(context)
    return os.fsdecode(name.value)


def _overwrite(keytab: str, data: bytes) -> None:
    """Write in place and under the lock that readers take, as Samba does: owner, links and mounts stay."""
    try:
        with open(os.open(keytab, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            file.write(data)
            file.truncate()
            os.fsync(file)
    except OSError as error:
        raise ServiceError(f"cannot write {keytab!r}: {error.strerror}") from None
