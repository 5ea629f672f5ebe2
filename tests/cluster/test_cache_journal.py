# SPDX-License-Identifier: GPL-3.0-or-later
"""The cache with --write-back: what is confirmed reaches the main site, and replaces nothing unseen."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from ctdbpy.errors import LabError
from ctdbpy.lab import Lab
from tests.cluster.cache_stage import OFFICE, PLACE, Stage

AS_USER = "setpriv --reuid 1234 --regid 1234 --clear-groups sh -ec"


@pytest.fixture
def stage() -> Iterator[Stage]:
    with Lab(nodes=1, clients=1) as lab:
        stage = Stage(lab)
        stage.start_server()
        yield stage


def _texts(directory: Path) -> dict[str, str]:
    """By name, without the random part of a conflict's name."""
    return {each.name.partition("-c0-")[0]: each.read_text().strip() for each in directory.iterdir()}


@pytest.mark.release
def test_changes_during_a_cut_survive_a_power_cut_and_conflicts_are_kept_side_by_side(stage: Stage) -> None:
    main = stage.share / "cut"
    (main / "gone").mkdir(parents=True)
    for name in ("appended", "removed", "moved", "both.txt", "needed", "dropped"):
        (main / name).write_text("old ")
    stage.mount("--write-back", "--when-cut", "fail")
    stage.tool("warm", PLACE)
    stage.lab.cut(OFFICE, "public", manner="silent")
    stage.sh(
        "cd cut; echo new >>appended; rm removed needed; echo new >next; mv next new; echo x >x; rm x;"
        "for name in both.txt twins dropped gone/file; do echo office >$name; done"
    )
    stage.wait_for("is_cut", 1)
    assert stage.sh("cd cut; mv moved there; df . >/dev/null; cat appended there") == "old new\nold "
    with pytest.raises(LabError, match="Host is down"):
        stage.sh("mkdir cut/directory")
    stage.start("import os; os.write(os.open('cut/new', os.O_WRONLY), b'BAD'); os.read(os.pipe()[0], 1)")
    stage.sh("until grep -q BAD cut/new; do sleep 0.05; done")
    stage.kill()  # first, or the writer's end could close and so confirm its file
    stage.lab.power_off(OFFICE)

    for name in ("both.txt", "twins", "needed"):
        (main / name).write_text("main")
    (main / "dropped").unlink()
    shutil.rmtree(main / "gone")
    stage.lab.power_on(OFFICE)
    stage.lab.mend(OFFICE)
    with pytest.raises(LabError, match="it has changes for"):
        stage.mount(source="/etc")
    with stage.mounted():  # also without --write-back
        stage.wait_for("journal_names", 0)
        listed = json.loads(stage.tool("conflicts", PLACE, "--json", "--clear").stdout)
        copies = {each["path"].removeprefix(f"{PLACE}/cut/"): each["copy"] for each in listed}
        assert sorted(copies) == ["both.txt", "dropped", "gone/file", "needed", "twins"]
        assert copies["both.txt"].endswith(".txt")
        assert stage.sh(f"cat {' '.join(copies.values())} cut/both.txt") == "office\n" * 3 + "main"
        assert stage.status()["conflicts"] == stage.status()["journal_bytes"] == 0
    assert _texts(main) == {
        "appended": "old new",
        "there": "old",
        "new": "new",
        "both.txt": "main",
        "both.conflict": "office",
        "twins": "main",
        "twins.conflict": "office",
        "needed": "main",
        "dropped": "office",
    }


@pytest.mark.long
def test_owners_links_and_times_are_kept(stage: Stage) -> None:
    main = stage.share / "kept"
    main.mkdir()
    main.chmod(0o777)
    for name in ("roots", "linked"):
        (main / name).write_text("old ")
        (main / name).chmod(0o666)
    (main / "link").hardlink_to(main / "linked")
    with stage.mounted("--write-back"):
        stage.sh(
            f"cd kept; echo new >>linked; {AS_USER} 'echo new >>roots; echo own >own; chmod 440 own;"
            "touch -d @1000000000 own; mkdir ../closed; echo in >../closed/file; chmod 555 ../closed'"
        )
    assert _texts(main) == {"roots": "old new", "linked": "old new", "link": "old new", "own": "own"}
    assert _texts(stage.share / "closed") == {"file": "in"}
    own = (main / "own").stat()
    assert (own.st_uid, own.st_mode, own.st_mtime, (main / "roots").stat().st_uid) == (1234, 0o100440, 1e9, 0)


SAVE_AGAIN = """
import os, time
end, turn = time.monotonic() + 2, 0
while time.monotonic() < end:
    turn += 1
    for name in ("again/next", "again/rewritten"):
        with open(name, "w") as file:
            file.write(str(turn))
    os.rename("again/next", "again/replaced")
    assert open("again/replaced").read() == open("again/rewritten").read() == str(turn)
    time.sleep(turn % 7 * 0.005)
print(turn)
"""


@pytest.mark.long
def test_a_file_that_is_saved_during_its_delivery_is_no_conflict(stage: Stage) -> None:
    (stage.share / "again").mkdir()
    with stage.mounted("--write-back"):
        last = str(stage.run(SAVE_AGAIN))
    assert _texts(stage.share / "again") == {"replaced": last, "rewritten": last}
