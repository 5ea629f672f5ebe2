# SPDX-License-Identifier: GPL-3.0-or-later
"""Judges a run of `cache_endurance` by what its workers have noted, and by the files at the main site."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final

from tests.cluster.cache_worker import content, examine

Note = dict[str, Any]

MAX_AGE_S: Final = 10
ROUND_TRIP_S: Final = 0.1
#: How old an answer may be, by what `status` said before and after it. Source: docs/reference/cache.md.
_PROMISES_S: Final = {"told": 3.0, "aged": MAX_AGE_S, "cut": math.inf}
#: The errors that programs at an office may get during each fault there. All other faults allow none.
_EXCUSED: Final = {"kill": {"ENOTCONN", "ECONNABORTED", "ENOENT", "EIO"}, "fill": {"ENOSPC"}}


class Checker:
    def __init__(self, notes: Sequence[Note], faults: Sequence[Note], share: Path) -> None:
        self.notes, self.faults, self.share = notes, faults, share
        self.done = [each for each in notes if "error" not in each]
        self.reads = [each for each in self.done if each["kind"] == "read"]
        self.appends = [each for each in notes if each["kind"] == "append"]
        #: By path: versions, and a time by which the main site had each.
        self.arrivals: dict[str, dict[int, float]] = defaultdict(dict)
        for each in self.done:
            if each["kind"] == "write" and each["site"] != "back":
                self.arrivals[each["path"]][each["version"]] = each["ended_s"]
            elif each["kind"] == "read" and each["site"] == "main" and each["is_whole"]:
                self.arrivals[each["path"]].setdefault(each["versions"][0], each["ended_s"])

    def complaints(self) -> list[str]:
        return [*self._lost(), *self._wrong(), *self._errors()]

    def summary(self) -> str:
        told = sorted(self._age_s(each) for each in self.reads if set(each["promises"]) == {"told"})
        late = [age_s for age_s in told if age_s] or [0.0]
        actions = Counter(f"{each['site']} {each['kind']}" for each in self.done)
        errors = Counter(f"{each['kind']} {each['error']}" for each in self.notes if "error" in each)
        return (
            f"faults: {dict(Counter(each['kind'] for each in self.faults))}\n"
            f"done: {dict(actions)}\nerrors: {dict(errors)}\n"
            f"appends in turn: {sum(map(self._is_in_turn, self.done))} of {len(self.appends)}\n"
            f"copies of conflicts: {len(list(self.share.rglob('*.conflict-*')))}\n"
            f"of {len(told)} reads with the stream, {sum(map(bool, told))} were outdated: "
            f"by {late[len(late) // 2]:.2f} s in the median, {late[-1]:.2f} s at most"
        )

    def _age_s(self, read: Note) -> float:
        """For how long the main site has had a newer version when the read began."""
        seen = max(read["versions"], default=math.inf)
        newer_s = [at_s for version, at_s in self.arrivals[read["path"]].items() if version > seen]
        return max(0.0, float(read["began_s"]) - min(newer_s, default=math.inf))

    def _is_in_turn(self, note: Note) -> bool:
        """True for an append while no other site had the file open. NFS promises nothing for the others."""
        return note["kind"] == "append" and not any(
            each["path"] == note["path"]
            and each["site"] != note["site"]
            and each["began_s"] < note["ended_s"]
            # The last write of a killed cache may still be in flight.
            and note["began_s"] < each["ended_s"] + ("error" in each)
            for each in self.appends
        )

    def _lost(self) -> Iterator[str]:
        tried = {each["path"]: each for each in self.notes if each["kind"] == "write"}
        for path, last in {each["path"]: each for each in self.done if each["kind"] == "write"}.items():
            if "rewritten" in path and tried[path] is not last:
                continue  # a failed write has truncated it, as it would on a local disk
            file = self.share / path
            found = examine(file.read_bytes() if file.exists() else b"")
            if not found["is_whole"] or found["versions"][0] < last["version"]:
                yield f"lost: {last}; the main site has {found}"
        for each in self.done:
            if each["kind"] == "add" or self._is_in_turn(each):
                copies = [*self.share.glob(each["path"]), *self.share.glob(f"{each['path']}.conflict-*")]
                if not any(content(each["version"], 1) in file.read_bytes() for file in copies):
                    yield f"lost: {each}"
        for file in self.share.rglob(".ctdbpy-*"):
            yield f"left behind: {file}"

    def _wrong(self) -> Iterator[str]:
        for each in self.reads:
            if each["site"] == "main" and "rewritten" in each["path"]:
                continue  # no cache is in between, and an office with a full disk rewrites in place
            if len(each["versions"]) > 1 or ("replaced" in each["path"] and not each["is_whole"]):
                yield f"mixture: {each}"
            elif self._age_s(each) > max((_PROMISES_S[name] for name in each["promises"]), default=0):
                yield f"stale by {self._age_s(each):.2f} s: {each}"

    def _errors(self) -> Iterator[str]:
        for each in self.notes:
            if "error" in each and not self._is_excused(each):
                yield f"error: {each}"

    def _is_excused(self, note: Note) -> bool:
        if note["kind"] != "write" and note["error"] == "ESTALE":  # another site has changed the open file
            return True
        if note["error"] == "ENOSPC" and (note["site"] != "back" or note["kind"] == "read"):
            return False  # only the journal needs the office's disk
        return any(
            fault["site"] == note["site"]
            and note["error"] in _EXCUSED.get(fault["kind"], ())
            and fault["began_s"] <= note["ended_s"]
            and note["began_s"] <= fault["ended_s"] + 1
            for fault in self.faults
        )
