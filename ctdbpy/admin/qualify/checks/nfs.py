# SPDX-License-Identifier: GPL-3.0-or-later
"""Whether each node's NFS server shows what was changed through the others."""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import PurePosixPath
from typing import Any, Final

from ctdbpy.admin.qualify.context import CheckFailed, Measurement, NotTested, RunContext, Test
from ctdbpy.admin.qualify.pool import Agent, StepFailed
from ctdbpy.net.rpc.nfs3 import JUKEBOX

#: Each call keeps one of about 400 privileged ports busy for a minute, and the node needs some itself.
_EXPORTS_MAX: Final = 5
_ROUNDS: Final = 4
_RETRY_S: Final = 1.0
_GRACE_S: Final = 120.0
_LINE: Final = "a line\n"
_REPAIR: Final = (
    "NFS-Ganesha needs 'Attr_Expiration_Time = 0' in the export, 'Dir_Chunk = 0' in the block MDCACHE, "
    "and a restart"
)


def check_coherence(context: RunContext) -> Measurement:
    """Test the export that the user names, or else those that have files of the tested directory."""
    options, agents = context.options, context.new_agents()
    exports = [(options.nfs_export, ".", options.path)]
    if not options.nfs_export:
        try:
            found = context.call_all(agents, "nfs_exports", path=options.path)
        except StepFailed as error:
            raise NotTested(str(error), counts=False) from None
        agents = [agent for agent, own in zip(agents, found, strict=True) if own]
        if len(agents) < 2:
            raise NotTested("no two nodes export this directory by NFS", counts=False)
        exports = next(filter(None, found))
    tested, reasons = [], []
    for export, below, local in exports[:_EXPORTS_MAX]:
        try:
            _check_export(context, agents, export, below, local)
            tested.append(f"'{export}'")
        except NotTested as error:
            reasons.append(str(error))
    if not tested:
        raise NotTested(reasons[0], counts=bool(options.nfs_export))
    left = len(exports) - len(tested)
    return Measurement(", ".join(tested) + (f"; {left} more not tested" if left else ""))


def _check_export(context: RunContext, agents: Sequence[Agent], export: str, below: str, local: str) -> None:
    # It has the form of the run's own name, so a later run in that directory removes a leftover.
    name = f"{PurePosixPath(context.directory).parent.name}0"
    context.pool.register_cleanup(scratch := f"{local}/{name}")
    try:
        try:
            agents[0].call("make_directory", path=scratch)
            agents[0].call("make", file=f"{scratch}/old", text="", size=0)
            directories = context.call_all(agents, "nfs_find", export=export, path=f"{below}/{name}")
            files = context.call_all(agents, "nfs_find", export=export, path=f"{below}/{name}/old")
        except StepFailed as error:
            raise NotTested(f"{error}; root at 127.0.0.1 has to reach '{export}' by NFSv3") from None
        for turn, (agent, file) in enumerate([*zip(agents, files, strict=True)] * _ROUNDS):
            if _call_after_grace(context, agent, "nfs_append", file=file, text=_LINE) != turn * len(_LINE):
                raise CheckFailed(
                    f"in '{export}', {agent.node} has appended over another node's line", repair=_REPAIR
                )
        _call_after_grace(context, agents[0], "nfs_rename", directory=directories[0], old="old", new="new")
        deadline_s = time.monotonic() + context.pace.timeout_s
        for agent, directory in zip(agents, directories, strict=True):
            while agent.call("nfs_has_name", directory=directory, name="old"):
                if time.monotonic() > deadline_s:
                    raise CheckFailed(
                        f"in '{export}', {agent.node} still has a renamed file's old name", repair=_REPAIR
                    )
                context.pool.idle(_RETRY_S)
    finally:
        context.pool.remove(scratch)


def _call_after_grace(context: RunContext, agent: Agent, step: str, **arguments: Any) -> Any:
    deadline_s = time.monotonic() + _GRACE_S
    while time.monotonic() < deadline_s:
        try:
            return agent.call(step, **arguments)
        except StepFailed as error:
            if error.errno != JUKEBOX:
                raise
        context.pool.idle(_RETRY_S)
    raise NotTested(f"the NFS server of {agent.node} stays in its grace period")


TEST: Final = Test(
    "nfs.coherent",
    "appending and renaming through the NFS servers",
    "NFS clients of different nodes overwrite each other's data",
    check_coherence,
)
