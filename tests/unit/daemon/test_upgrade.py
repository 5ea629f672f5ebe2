# SPDX-License-Identifier: GPL-3.0-or-later
"""The installed package is replaced while the daemon runs."""

from __future__ import annotations

import os
import shutil
import signal
from pathlib import Path

from ctdbpy.wire.controls import Control
from tests.unit.daemon.conftest import Cluster

_PACKAGE = Path(__file__).resolve().parents[3] / "ctdbpy"


def test_helpers_are_of_the_daemons_own_release(make: Cluster, tmp_path: Path) -> None:
    installed = tmp_path / "installed"
    shutil.copytree(_PACKAGE, installed / "ctdbpy", ignore=shutil.ignore_patterns("lab", "sim", "*.pyx"))
    (daemon,) = make()
    # Without the working directory, which also contains a package.
    daemon.start(PYTHONPATH=str(installed), PYTHONSAFEPATH="1")
    (installed / "ctdbpy").rename(installed / "before")
    (installed / "ctdbpy").mkdir()
    (installed / "ctdbpy" / "__init__.py").write_text("raise SystemExit('this is another release')\n")
    for helper in daemon.children("ctdbpy.store."):
        os.kill(helper, signal.SIGKILL)
    daemon.wait_log("fork server .* is lost")
    daemon.wait_log("(?s)(worker process [0-9]+ is lost.*){3}")
    with daemon.connect() as client:
        db_id, _path, _flags = client.attach("some.tdb")
        client.ask(Control.DB_FREEZE, db_id)
        client.ask(Control.DB_THAW, db_id)
        assert list(client.traverse(db_id)) == []
    assert daemon.children("ctdbpy.store.")
    assert daemon.end() == 0
    assert "another release" not in daemon.log()
    assert not list((daemon.base / "run").iterdir())
