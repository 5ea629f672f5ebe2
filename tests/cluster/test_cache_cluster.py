# SPDX-License-Identifier: GPL-3.0-or-later
"""The cache in front of a cluster: it is told of changes, and follows its address to another node."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from tests.cluster import cache_endurance
from tests.cluster.cache_stage import LIMIT_S, OFFICE, PLACE, ClusterStage

LOOK = "cd told; ls . below; cat rewritten replaced new moved/file 2>&1 || true; stat -c %a mode"
WORK = """
import itertools, os, time
with open("moves/log", "w") as log:
    for number in itertools.count():
        os.mkdir(f"moves/{number}")
        with open("moves/next", "x") as file:
            file.write(f"{number}" * 10_000)
        os.rename("moves/next", f"moves/{number}/file")
        assert open(f"moves/{number // 2}/file").read() == f"{number // 2}" * 10_000
        print(number, file=log, flush=True)
        os.fsync(log.fileno())
        time.sleep(0.01)
"""


@pytest.fixture
def stage() -> Iterator[ClusterStage]:
    with Bed(3, []) as bed:
        stage = ClusterStage(bed)
        (stage.share / "moves").mkdir()
        # Nothing grows old during a test: only news can bring a change.
        stage.mount(*stage.TOLD, "--max-age", "3000")
        stage.wait_for("is_told", 1)
        yield stage


def _change_and_see(stage: ClusterStage, script: str) -> None:
    at_main = ["sh", "-ec", f"cd /cluster/share; ({script}); {LOOK}"]
    expected = stage.lab.run("n2", at_main, timeout_s=LIMIT_S).stdout
    wait_until(
        "the office sees the same", lambda: stage.sh(f"({LOOK}) || true") == expected, timeout_s=LIMIT_S
    )


@pytest.mark.long
def test_each_kind_of_change_is_seen_and_so_is_one_that_no_watcher_saw(stage: ClusterStage) -> None:
    _change_and_see(
        stage, "mkdir -p told/below/inner; cd told; echo a | tee rewritten replaced mode >below/inner/file"
    )
    for script in (
        "echo b >rewritten",
        "echo c >x; mv x replaced",
        "echo d >new",
        "chmod 600 mode",
        "mv below/inner moved",
        "rm -r new moved",
    ):
        _change_and_see(stage, f"cd told; {script}")

    for watcher in stage.watchers.values():
        watcher.kill()
    stage.wait_for("is_told", 0)
    assert "at most 3000 s old. The main site does not report" in stage.tool("status", PLACE).stdout
    (stage.share / "told" / "rewritten").write_text("e\n")
    for host in stage.lab.nodes:
        stage.watch(host)
    _change_and_see(stage, "true")


@pytest.mark.release
def test_grpc_stays_out_of_the_fork_of_libfuse() -> None:
    """gRPC's fork handlers abort the child now and then. They print a line whenever they run."""
    with Bed(1, []) as bed:
        stage = ClusterStage(bed)
        # libfuse 3.14 runs mount(8) only if this is a regular file.
        mtab = bed.lab.path(OFFICE, "/etc/mtab")
        mtab.unlink(missing_ok=True)
        mtab.touch()
        said = stage.tool("mount", stage.source, "/mnt", "--cache", "/var/lib/ctdb/cache", *stage.TOLD)
    assert said.stderr.startswith("ctdbpy-cache: mounted ")


@pytest.mark.release
def test_no_program_sees_an_error_when_the_address_moves_or_its_node_dies(stage: ClusterStage) -> None:
    log = stage.share / "moves" / "log"
    worker = stage.start(WORK)

    def count() -> int:
        assert worker.poll() is None, stage.log.read_text()
        return len(log.read_text().split()) if log.exists() else 0

    def work_more() -> None:
        enough = count() + 10
        wait_until("the program goes on", lambda: count() > enough, timeout_s=LIMIT_S)

    work_more()
    stage.move_address()
    work_more()
    stage.lab.power_off(stage.head())
    work_more()
    worker.kill()
    for number, line in enumerate(log.read_text().split()):
        assert (stage.share / "moves" / str(number) / "file").read_text() == line * 10_000
    stage.wait_for("is_told", 1)


@pytest.mark.long
@pytest.mark.timeout(1200)
def test_three_sites_endure_all_faults() -> None:
    assert cache_endurance.main(["--minutes", "10"]) == 0
