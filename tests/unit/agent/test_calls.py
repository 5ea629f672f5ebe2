# SPDX-License-Identifier: GPL-3.0-or-later
"""A program that the agent runs ends as it would in an interpreter of its own."""

from __future__ import annotations

import io
import os
import sys

from ctdbpy.agent import calls


def complain():
    print("cannot connect to the daemon", file=sys.stderr)


def test_a_program_whose_stderr_has_no_reader_fails_without_an_error_of_the_agent(monkeypatch):
    reader, writer = os.pipe()
    os.close(reader)
    with io.TextIOWrapper(io.FileIO(writer, "w"), write_through=True) as stderr:
        monkeypatch.setattr(sys, "stderr", stderr)
        assert calls._run(calls.Program((), lambda: complain, calls.Mode.DETACHED)) == 1
