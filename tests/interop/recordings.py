# SPDX-License-Identifier: GPL-3.0-or-later
"""Transcripts of Debian's ctdbd, recorded so that the gate does not have to start it.

`recorded/RELEASE/MODULE/TEST.txt` has the masked transcript of one test. The folder of a later release has
only the transcripts that differ from those of the release before it. To record again, oldest release first:

    CTDBPY_RECORD=1 ./dev test interop
    CTDBPY_RECORD=1 ./dev on trixie test interop    # writes to its copy of the tree; copy the files back
"""

from __future__ import annotations

import functools
import hashlib
import os
import re
import subprocess
from pathlib import Path

import pytest

_FOLDER = Path(__file__).with_name("recorded")
_IS_RECORDING = os.environ.get("CTDBPY_RECORD") == "1"
_PACKAGED_SCRIPTS = Path("/usr/share/ctdb/events/legacy")
#: Of an output with more than `_LINES_MAX` lines, a recording has the first `_LINES_KEPT` and a checksum.
_LINES_MAX, _LINES_KEPT = 100, 20


@functools.cache
def debians_release():
    """The first two numbers of the version of Debian's ctdb."""
    said = subprocess.run(["ctdb", "version"], capture_output=True, text=True, timeout=60, check=True)
    return _release(said.stdout)


def is_live(config):
    """Whether Debian's ctdbd has to run: with --long, to record, or for a release without recordings."""
    return config.getoption("--long") or _IS_RECORDING or debians_release() not in _folders()


class Recording:
    """What Debian's side said in one test."""

    def __init__(self, item):
        self._is_long = item.get_closest_marker("long") is not None
        self._name = Path(item.path.stem, re.sub(r"\W+", "-", item.name).strip("-") + ".txt")

    def replay(self, ours):
        """Return our transcript and the recorded one, both in the form of a recording.

        Fails the test if the recording is missing, or has other commands than `ours`.
        """
        ours = _portable(ours)
        debians = self._read(release for release in _folders() if release <= debians_release())
        if debians is None or _commands(debians) != _commands(ours):
            reason = "is missing" if debians is None else "has other commands"
            message = f"cannot compare: the recording '{self._name}' {reason}; run with CTDBPY_RECORD=1"
            pytest.fail(message, pytrace=False)
        return ours, debians

    def update(self, debians):
        """Save a live transcript if CTDBPY_RECORD asks for it. Long tests always run live, and have none."""
        if not _IS_RECORDING or self._is_long:
            return
        text = _portable(debians)
        path = _FOLDER / ".".join(map(str, debians_release())) / self._name
        if text == self._read(release for release in _folders() if release < debians_release()):
            path.unlink(missing_ok=True)
        else:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text, encoding="utf-8")

    def _read(self, releases):
        """The recording of the latest of these releases that has one, or None."""
        for release in sorted(releases, reverse=True):
            path = _folders()[release] / self._name
            if path.exists():
                return path.read_text(encoding="utf-8")
        return None


def _release(version):
    return tuple(int(number) for number in version.split(".")[:2])


def _folders():
    return {_release(folder.name): folder for folder in _FOLDER.glob("*.*")}


def _commands(transcript):
    return re.findall(r"^\$ .*", transcript, re.MULTILINE)


def _portable(transcript):
    """The transcript without what a point release may change, and with long outputs abridged."""
    transcript = re.sub(r"\d+\.\d+\.\d+-Debian\S*", "<version>", transcript)
    disabled = {f"  {script.stem}" for script in _PACKAGED_SCRIPTS.glob("*.script")}
    kept = []
    for step in re.split(r"^(?=\$ )", transcript, flags=re.MULTILINE):
        lines = [line for line in step.splitlines() if line not in disabled]
        if len(lines) > _LINES_MAX:
            rest = lines[_LINES_KEPT:]
            checksum = hashlib.sha256("\n".join(rest).encode()).hexdigest()[:16]
            lines[_LINES_KEPT:] = [f"<{len(rest)} more lines, checksum {checksum}; --long shows differences>"]
        kept += lines
    return "\n".join(kept) + "\n"
