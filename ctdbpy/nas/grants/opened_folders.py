# SPDX-License-Identifier: GPL-3.0-or-later
"""The node action with which `config check` looks for closed folders that a grant has opened."""

from __future__ import annotations

import json
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, TypedDict

from ctdbpy.errors import CtdbpyError
from ctdbpy.nas import store
from ctdbpy.nas.access import node_accounts, opened_folders
from ctdbpy.nas.access.model import closed_files, file_settings
from ctdbpy.nas.access.model.sessions import format_path
from ctdbpy.nas.entries import Share
from ctdbpy.nas.grants import directories, grants
from ctdbpy.nas.kinds.share import effective
from ctdbpy.nas.kinds.share.model import canonical
from ctdbpy.runtime.node import Node
from ctdbpy.servers.smb import setup
from ctdbpy.servers.storage.directories import probe_in_child

#: The folders of departments lie near the top. So the first levels of all shares come before the rest.
_FIRST_LEVELS, _ALL_LEVELS = 3, 64
#: The search ends by itself after the first time, and is given up as hung after the second.
_SEARCH_S, _TIMEOUT_S = 10.0, 12.0
_REPORTED_MAX: Final = 50


class OpenedFolder(TypedDict):
    share: str
    path: str
    names: list[str]


class Found(TypedDict):
    """unsearched: the shares whose first levels could not be searched."""

    folders: list[OpenedFolder]
    unsearched: list[str]


#: Gets a share's name, a depth and a deadline. Raises CtdbpyError.
Search = Callable[[str, int, float], Iterator[OpenedFolder]]


def find(node: Node) -> Found:
    """Search the managed shares, because only these get grants."""
    managed = {each.name: each for each in store.last_applied(node).values(Share) if not each.homes}
    if not managed:
        return Found(folders=[], unsearched=[])
    configuration = setup.current_configuration(node)
    served = effective.served_shares(configuration)

    def search(name: str, depth_max: int, deadline_s: float) -> Iterator[OpenedFolder]:
        share = served[canonical(name)]
        ignored = closed_files.ROOT | grants.admins_of(managed[name])
        rule = closed_files.Rule(file_settings.parse(share.parameters), ignored, grants.is_primary_group)
        with directories.opened(node, share.top, configuration.location_of(share.name)) as top:
            for place, grantees in opened_folders.search(
                top, rule, depth_max=depth_max, deadline_s=deadline_s
            ):
                names = sorted(map(node_accounts.name_of_id, grantees))
                yield OpenedFolder(share=name, path=format_path(share.top + place), names=names)

    shares = [each for each in managed if canonical(each) in served]
    return search_in_child(shares, search, node.state_dir("opened-folders"))


def search_in_child(shares: Sequence[str], search: Search, state: Path) -> Found:
    """The child writes each result to a file at once, so that none is lost if it hangs later."""
    with tempfile.NamedTemporaryFile("r", encoding="ascii", dir=state) as results:
        with suppress(TimeoutError):
            probe_in_child(
                [results.name],
                lambda path: _search_all(shares, search, path),
                state=state,
                timeout_s=_TIMEOUT_S,
            )
        records = [json.loads(line) for line in results if line.endswith("\n")]
    searched = {each for each in records if isinstance(each, str)}
    by_path = {each["path"]: each for each in records if not isinstance(each, str)}
    return Found(
        folders=list(by_path.values())[:_REPORTED_MAX],
        unsearched=[each for each in shares if each not in searched],
    )


def _search_all(shares: Sequence[str], search: Search, path: str) -> None:
    """Write a line for each `OpenedFolder`, and one with the name of each share that is done."""
    deadline_s = time.monotonic() + _SEARCH_S
    with open(path, "w", encoding="ascii", buffering=1) as results:
        for depth_max in (_FIRST_LEVELS, _ALL_LEVELS):
            for share in shares:
                with suppress(CtdbpyError):  # The health checks report a directory that is missing.
                    for folder in search(share, depth_max, deadline_s):
                        results.write(json.dumps(folder) + "\n")
                if time.monotonic() > deadline_s:
                    return
                results.write(json.dumps(share) + "\n")
