# SPDX-License-Identifier: GPL-3.0-or-later
"""What the checks of shares remember from one event to the next."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest

from ctdbpy.errors import ServiceError
from ctdbpy.services.runtime import state
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.storage import shares
from ctdbpy.services.storage.shares import FileServer, Share


def event(home: Path, name: str = "monitor", **options: str) -> ScriptEvent:
    environ = {"CTDB_BASE": str(home), "CTDB_SYS_ETCDIR": str(home), "CTDB_SOCKET": str(home / "none")}
    return ScriptEvent(name, (), home, home / "state", environ | options)


def sharing_of(home: Path) -> FileServer:
    served = [Share(str(home), is_writable=True)]
    return FileServer("samba", "50.samba", "smbd", "the share", "SKIP", lambda: served, Mock(), Mock())


def test_a_read_only_share_is_a_fault_only_if_it_was_writable(tmp_path: Path) -> None:
    sharing, first = sharing_of(tmp_path), event(tmp_path)
    read_only = patch("os.statvfs", return_value=SimpleNamespace(f_flag=os.ST_RDONLY))
    with read_only:
        shares.check(first, sharing)
    assert first.status_warnings == [f"cannot write to the share '{tmp_path}': its file system is read-only"]
    shares.check(event(tmp_path), sharing)
    with read_only, pytest.raises(ServiceError, match="read-only"):
        shares.check(event(tmp_path), sharing)


def test_the_watcher_follows_an_option_that_is_set_after_its_start(tmp_path: Path) -> None:
    sharing, watcher = sharing_of(tmp_path), event(tmp_path, shares.WATCH_EVENT)
    shares.check(event(tmp_path, SKIP="yes"), sharing)
    state.write(state.persistent_path(watcher, "samba.mounts"), {str(tmp_path): False})
    shares.enforce_mounts(watcher, sharing)
    sharing.stop.assert_not_called()
    shares.check(event(tmp_path), sharing)
    with pytest.raises(ServiceError, match="smbd is stopped"):
        shares.enforce_mounts(watcher, sharing)
