# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon runs a storage driver in its helper process: here, a program of the administrator."""

from __future__ import annotations

import asyncio
import os
import time
from contextlib import asynccontextmanager

from ctdbpy.core.effects import LostBoot, ReleaseNode
from ctdbpy.core.inputs import StoragePrepared, StorageProbed
from ctdbpy.daemon.fencing.storage import StorageDriverClient
from ctdbpy.daemon.loop.tasks import Tasks
from ctdbpy.host.process.children import Children

LIMIT_S = 60


@asynccontextmanager
async def driver(folder, script, timeout_s=LIMIT_S):
    """Yields the driver, and the queue of its inputs. The script's first argument is a FIFO."""
    (folder / "driver").write_text(f"#!/bin/sh\n{script}\n")
    (folder / "driver").chmod(0o755)
    os.mkfifo(folder / "fifo")
    said, crashes, children = asyncio.Queue(), [], Children()
    tasks = Tasks(lambda _name, error: crashes.append(error))
    setting = f"{folder}/driver {folder}/fifo"
    storage = StorageDriverClient(
        children,
        said.put_nowait,
        tasks.spawn,
        setting=setting,
        port=4379,
        timeout_s=timeout_s,
        failover_cost=str,
    )
    try:
        async with asyncio.timeout(LIMIT_S):
            yield storage, said
    finally:
        tasks.cancel_all()
        storage.stop("the test ends")
        await children.terminate_all(grace_s=5)
    assert not crashes


def test_only_the_leader_runs_the_program_and_not_for_a_host_that_is_back(tmp_path):
    async def run():
        async with driver(tmp_path, 'echo "$2 $3 $4" >"$1"') as (storage, _said):
            storage.release(ReleaseNode(1, "10.0.0.2", LostBoot(), is_leader=False))
            storage.release(ReleaseNode(1, "10.0.0.2", LostBoot(has_rebooted=True), is_leader=True))
            storage.release(ReleaseNode(2, "10.0.0.3", LostBoot(), is_leader=True))
            return await asyncio.to_thread((tmp_path / "fifo").read_text)

    assert asyncio.run(run()) == "release 2 10.0.0.3\n"


def test_a_failure_has_the_last_line_and_a_missing_program_is_reported(tmp_path):
    async def run():
        async with driver(tmp_path, "echo first >&2; echo no quorum >&2; exit 3") as (storage, said):
            assert (
                await storage.fence(2, "10.0.0.3", LostBoot(expires_s=time.monotonic() + LIMIT_S))
            ).endswith("status 3: no quorum")
            (tmp_path / "driver").unlink()
            storage.start()
            return await said.get()

    assert asyncio.run(run()) == StoragePrepared(error=f"'{tmp_path}/driver' is missing or not executable")


def test_a_release_that_hangs_ends_and_the_driver_works_again(tmp_path):
    async def run():
        async with driver(tmp_path, 'read line <"$1"', timeout_s=0.5) as (storage, said):
            assert (
                await storage.fence(2, "10.0.0.3", LostBoot(expires_s=time.monotonic() + LIMIT_S))
                == "no answer in 0.5 s"
            )
            storage.probe()
            return await said.get()

    assert asyncio.run(run()) == StorageProbed(())


def test_a_fence_replaces_only_the_release_for_the_same_loss(tmp_path):
    async def run():
        async with driver(tmp_path, "true") as (storage, _said):
            started, boot = [], LostBoot(expires_s=time.monotonic() + LIMIT_S)
            storage.spawn = lambda name, work: (started.append(name), work.close())
            for pnn, released in ((1, boot), (2, LostBoot(expires_s=boot.expires_s + 5))):
                assert not await storage.fence(pnn, "10.0.0.3", boot)
                storage.release(ReleaseNode(pnn, "10.0.0.3", released, is_leader=True))
            return started

    assert asyncio.run(run()) == ["release node 2"]
