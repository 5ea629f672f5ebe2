# SPDX-License-Identifier: GPL-3.0-or-later
"""The system calls work alike, whether Python has them or the C library is called."""

from __future__ import annotations

import importlib.util
import os
import select
import signal
import subprocess

import pytest


@pytest.fixture(params=["as built", "without them"])
def syscalls(request, monkeypatch):
    if request.param == "without them":
        for module, name in ((os, "pidfd_open"), (signal, "pidfd_send_signal"), (os, "memfd_create")):
            monkeypatch.delattr(module, name, raising=False)
    spec = importlib.util.find_spec("ctdbpy.syscalls")
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def test_a_process_is_signalled_and_watched_by_its_descriptor(syscalls):
    with (
        subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child,
        open(syscalls.pidfd_open(child.pid)) as end,
    ):
        assert not os.get_inheritable(end.fileno())
        assert not select.select([end], [], [], 0)[0]
        syscalls.pidfd_send_signal(end.fileno(), signal.SIGKILL)
        assert select.select([end], [], [], 60)[0]
        assert child.wait() == -signal.SIGKILL
        with pytest.raises(ProcessLookupError):
            syscalls.pidfd_send_signal(end.fileno(), signal.SIGKILL)
    with pytest.raises(ProcessLookupError):
        syscalls.pidfd_open(child.pid)


def test_a_file_in_memory_holds_data_and_is_not_inherited(syscalls):
    with open(syscalls.memfd_create("näme"), "r+b", buffering=0) as file:
        file.write(b"data")
        assert os.pread(file.fileno(), 9, 0) == b"data"
        assert "näme" in os.readlink(f"/proc/self/fd/{file.fileno()}")
        assert not os.get_inheritable(file.fileno())
