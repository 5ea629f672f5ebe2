# SPDX-License-Identifier: GPL-3.0-or-later
"""What an administrator does with the cache: warm, pin, drop, top, metrics and a line in /etc/fstab."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator

import pytest

from ctdbpy.cache.__main__ import main
from ctdbpy.errors import LabError
from ctdbpy.lab import Lab
from tests.cluster.cache_stage import CACHE, LIMIT_S, OFFICE, PLACE, Stage

SCRAPE = """
import json, urllib.request
print(json.dumps(urllib.request.urlopen("http://127.0.0.1:9726/metrics").read().decode()))
"""


@pytest.fixture
def stage() -> Iterator[Stage]:
    with Lab(nodes=1, clients=1) as lab:
        stage = Stage(lab)
        stage.start_server()
        for directory, count in (("dear/deep", 4), ("much", 20)):
            (stage.share / directory).mkdir(parents=True)
            for number in range(count):
                (stage.share / directory / f"{number} \udcff").write_bytes(os.urandom(1 << 19))
        yield stage


@pytest.mark.release
def test_pinned_files_outlast_others_and_a_restart_until_they_are_dropped(stage: Stage) -> None:
    def fetched_by(script: str) -> float:
        before = stage.status()["fetched_bytes"]
        stage.sh(script)
        return float(stage.status()["fetched_bytes"] - before)

    with stage.mounted("--size", "4 MB"):
        assert stage.tool("pin", f"{PLACE}/dear").stdout == f"{PLACE}/dear: 4 of 4 files, 2.0 of 2.0 MB\n"
    with stage.mounted("--size", "4M"):
        stage.sh("cat much/* >/dev/null")
        assert fetched_by("cat dear/deep/* >/dev/null") == 0
        assert f"pinned   {PLACE}/dear\n" in stage.tool("status", f"{PLACE}/much").stdout
        with pytest.raises(LabError, match="all of '/dear' is pinned"):
            stage.tool("drop", f"{PLACE}/dear/deep")
        stage.tool("drop", PLACE)
        assert (stage.status()["cached_bytes"], stage.status()["pinned"]) == (0, [])
        assert fetched_by("cat dear/deep/* >/dev/null") == 2 << 20
        with pytest.raises(LabError, match="larger than the cache"):
            stage.tool("warm", PLACE)


@pytest.mark.long
def test_top_names_the_busy_file_and_metrics_count_its_bytes(stage: Stage) -> None:
    with stage.mounted("--metrics", "9726"):
        writer = stage.start(
            "import time\nwhile not time.sleep(0.01): open('busy\\x1b', 'w').write('x' * 9999)"
        )
        stage.sh(f"{shlex.join(CACHE)} top . --interval 0.1 | grep -qF '  busy\\x1b'")
        writer.kill()
        lines = dict(line.rsplit(" ", 1) for line in stage.run(SCRAPE).splitlines())
    assert float(lines[f'ctdbpy_cache_written_bytes_total{{mount="{PLACE}"}}']) >= 9999


@pytest.mark.long
def test_mount_takes_a_line_of_fstab(stage: Stage) -> None:
    """The helper stands where the package has its link, in a mount namespace of this command alone."""
    helper = stage.lab.path(OFFICE, "/tmp/sbin/mount.fuse.ctdbpy-cache")
    helper.parent.mkdir()
    helper.write_text(f'#!/bin/sh\nexec {shlex.join(CACHE)} "$@"\n')
    helper.chmod(0o755)
    options = "_netdev,nofail,x-systemd.automount,ro,cache=/var/lib/ctdb/fstab,max-age=7"
    stage.lab.path(OFFICE, "/etc/fstab").write_text(f"{stage.source} /mnt fuse.ctdbpy-cache {options} 0 0\n")
    script = (
        "mount --bind /tmp/sbin /sbin; mount /mnt 2>&1 | cat; mount -a; ls /mnt/dear; touch /mnt/new 2>&1;"
        f"{shlex.join(CACHE)} status /mnt; umount /mnt"
    )
    said = stage.lab.run(OFFICE, ["unshare", "-m", "sh", "-c", script], timeout_s=LIMIT_S)
    assert said.stderr == ""
    for text in ("deep\n", "Read-only file system", "at most 7 s old"):
        assert text in said.stdout


@pytest.mark.parametrize(
    ("words", "cause"),
    [
        ("mount a b --cache b/c", "below the mount point"),
        ("mount a a/b --cache c", "inside the source"),
        ("mount a b --cache c --write-back", "mount the export as HOST:/PATH"),
        ("warm a", "is it mounted"),
    ],
)
def test_a_mistake_gets_one_line_with_its_cause(words, cause, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("CTDBPY_CACHE_RUN", str(tmp_path))
    os.mkdir("a")
    assert main(words.split()) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert cause in line
