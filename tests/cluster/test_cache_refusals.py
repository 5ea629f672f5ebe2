# SPDX-License-Identifier: GPL-3.0-or-later
"""The cache in front of a server that refuses a call, or answers none."""

from __future__ import annotations

import signal
from collections.abc import Iterator

import pytest

from ctdbpy.lab import Lab, wait_until
from tests.cluster.cache_stage import LIMIT_S, OFFICE, SERVER, SHARE, Stage

#: These programs run on the server, where they can change files past the cache.
OUTCOME = """
import errno, json, os, sys
def outcome(call, *arguments):
    try:
        call(*arguments)
    except OSError as error:
        return errno.errorcode[error.errno]
    return "done"
"""
#: The offset is beyond the export's MaxOffsetWrite.
WRITE_REFUSED = """
one, other = (os.open("refused", os.O_WRONLY | os.O_CREAT, 0o600) for _ in range(2))
os.pwrite(one, b"text", 1 << 50)
seen = [outcome(os.close, other), outcome(os.close, os.dup(one)), outcome(os.fsync, one)]
print(json.dumps([*seen, outcome(os.pwrite, one, b"text", 0), outcome(os.close, one)]))
"""
RENAME_REFUSED = """
with open("target"):
    os.stat("source")
    os.unlink(f"{sys.argv[1]}/source")
    print(json.dumps(outcome(os.rename, "source", "target")))
"""


@pytest.fixture
def stage() -> Iterator[Stage]:
    with Lab(nodes=1, clients=1) as lab:
        stage = Stage(lab)
        stage.start_server()
        yield stage


def test_fsync_reports_a_refused_write_although_other_descriptors_were_closed_first(stage: Stage) -> None:
    with stage.mounted(host=SERVER):
        assert stage.run(OUTCOME + WRITE_REFUSED, host=SERVER) == ["EFBIG"] * 3 + ["done"] * 2
    assert (stage.share / "refused").read_text() == "text"


@pytest.mark.long
def test_a_failed_rename_leaves_an_open_target_in_place(stage: Stage) -> None:
    for name in ("source", "target"):
        (stage.share / name).write_text(name)
    with stage.mounted(host=SERVER):
        assert stage.run(OUTCOME + RENAME_REFUSED, SHARE, host=SERVER) == "ENOENT"
    assert (stage.share / "target").read_text() == "target"


@pytest.mark.long
def test_a_paused_server_counts_as_a_cut_although_its_kernel_takes_the_calls(stage: Stage) -> None:
    assert stage.server is not None
    (stage.share / "cached").write_text("text")
    with stage.mounted("--max-age", "0"):
        stage.sh("cat cached")
        stage.server.signal(signal.SIGSTOP)
        try:
            readers = "until test -s /tmp/read; do cat cached >>/tmp/read & sleep 1; done; wait"
            assert stage.sh(f"{readers}; head -c 4 /tmp/read") == "text"
        finally:
            stage.server.signal(signal.SIGCONT)
        stage.wait_for("is_cut", 0)


@pytest.mark.long
@pytest.mark.parametrize("is_taken", [False, True])
def test_a_repeated_call_gets_a_lock_file_only_if_no_other_client_made_it(
    stage: Stage, is_taken: bool
) -> None:
    """Either the calls are lost and the main site takes the locks meanwhile, or only the replies are lost."""
    file, link = (stage.share / f"{kind}-{is_taken}" for kind in ("file", "link"))
    file.mkdir()
    link.mkdir()
    with stage.mounted("--max-age", "300"):
        stage.sh(f"ls {file.name} {link.name}")
        stage.lab.silence(*((OFFICE, SERVER) if is_taken else (SERVER, OFFICE)))
        try:
            takers = [
                stage.start(f"import os; os.open('{file.name}/lock', os.O_CREAT | os.O_EXCL, 0o600)"),
                stage.start(f"import os; os.symlink('office', '{link.name}/lock')"),
            ]
            wait_until("both are repeated", lambda: stage.status()["repeated_calls"] > 1, timeout_s=LIMIT_S)
            if is_taken:
                (file / "lock").touch(0o600, exist_ok=False)
                (link / "lock").symlink_to("main")
            assert (file / "lock").exists()
        finally:
            stage.lab.mend(OFFICE)
            stage.lab.mend(SERVER)
        assert [each.wait(timeout_s=LIMIT_S) for each in takers] == [is_taken] * 2, stage.log.read_text()
