# SPDX-License-Identifier: GPL-3.0-or-later
"""What is searched. A bound is written as on the command line: cluster, start, and a word for each move."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from ctdbpy.sim.search.choices import Choice
from ctdbpy.sim.search.faults import FAULTS, GROUPS
from ctdbpy.sim.search.paths import SETUPS, STARTS

_COARSE_TO_FINE: Final = (Choice.FIRST, Choice.ENDS, Choice.CHANGES, Choice.STEPS)


@dataclass(frozen=True, slots=True)
class MoveLevel:
    """The choices for one move of a path: `steps`, or `steps=crash,links` for these faults and groups."""

    choice: Choice
    only: tuple[str, ...] = ()

    def __str__(self) -> str:
        return f"{self.choice.value}={','.join(self.only)}" if self.only else self.choice.value

    @classmethod
    def parse(cls, text: str) -> MoveLevel:
        """The opposite of `str`. Raises `ValueError`."""
        choice, _, names = text.partition("=")
        only = tuple(names.split(",")) if names else ()
        if unknown := [name for name in only if name not in (*FAULTS, *GROUPS)]:
            raise ValueError(f"there is no fault {unknown[0]!r}, only {', '.join(FAULTS)}")
        return cls(Choice(choice), only)

    @property
    def faults(self) -> set[str]:
        """The names of the faults that it tries."""
        return {name for word in self.only or GROUPS for name in GROUPS.get(word, (word,))}

    def includes(self, other: MoveLevel) -> bool:
        """True if this level tries each move that the other one tries."""
        if Choice.DELAYS in (self.choice, other.choice):
            return self.choice is other.choice
        is_finer = _COARSE_TO_FINE.index(self.choice) >= _COARSE_TO_FINE.index(other.choice)
        return is_finer and other.faults <= self.faults


@dataclass(frozen=True, slots=True)
class Bound:
    """All paths from a start that make at most one move of each level, in this order, and skip no level."""

    setup: str
    start: str
    levels: tuple[MoveLevel, ...]

    def __str__(self) -> str:
        return " ".join(map(str, (self.setup, self.start, *self.levels)))

    @classmethod
    def parse(cls, text: str) -> Bound:
        """The opposite of `str`. Raises `ValueError`."""
        setup, start, *levels = text.split()
        if setup not in SETUPS or start not in STARTS:
            raise ValueError(f"begin with one of {', '.join(SETUPS)}, then one of {', '.join(STARTS)}")
        return cls(setup, start, tuple(map(MoveLevel.parse, levels)))

    def includes(self, other: Bound) -> bool:
        """True if each path of the other bound is one of this bound."""
        is_alike = (self.setup, self.start) == (other.setup, other.start)
        is_as_deep = len(self.levels) >= len(other.levels)
        return is_alike and is_as_deep and all(map(MoveLevel.includes, self.levels, other.levels))


def _table(*rows: str) -> tuple[Bound, ...]:
    return tuple(map(Bound.parse, rows))


#: For `./dev test --release`: about 20 s of CPU time.
SMALL: Final = _table(
    "2-lock cold first=nodes,links,lock",
    "2-lock rest first",
    "2-lock rest first=cut first=lock",
    "2-arbiter rest first=nodes,links,arbiter",
    "3-majority rest first=nodes,links",
    "3-majority-lock rest first=lock",
    "3-shrinking rest first=shrinking",
)
#: About 40 minutes of CPU time on a slow core, half of that for `3-opens`.
FULL: Final = _table(
    "2-lock rest first=nodes,links,lock ends=nodes,links,lock,repair",
    "2-lock rest first=power,stop,cut ends=data",
    "2-lock rest first ends=power",
    "2-lock rest first=power,cut,lock_lost changes=nodes,links,lock,repair",
    "2-lock rest first=crash,power,cut,lock_lost delays",
    "2-lock rest steps=power,cut,reset",
    "2-lock cold changes=nodes,links,lock",
    "2-lock cold steps=power,pause,cut_one_way,reset,lock_lost",
    "2-lock cold delays",
    "2-arbiter rest first",
    "2-arbiter rest first=power,stop,cut ends=power,restart,blackout,arbiter,repair",
    "2-arbiter rest first=arbiter first=nodes,links",
    "2-arbiter rest first=cut ends=power ends=arbiter_old_disk",
    "2-arbiter cold changes=power,cut,arbiter_restart",
    "3-majority rest first=nodes,links ends=power,pause,cut,repair",
    "3-majority rest first=power,stop ends=wipe,blackout",
    "3-majority rest first",
    "3-majority rest first=power delays",
    "3-majority cold changes=power,pause,cut,reset",
    "3-majority-lock rest first=lock ends=power",
    "3-majority-lock cold first=nodes,links,lock",
    "3-lock rest first=nodes,links,lock first=power,lock_lost",
    "3-lock cold first=nodes,links,lock",
    "3-files rest first=nodes,links",
    "3-files cold changes=power,reset",
    "3-opens rest first=crash,stop,restart steps=power",
    "3-opens rest first=stop changes=stop,reset,repair",
    "2-paths rest first=paths changes=paths,restart,repair",
    "2-paths cold first=paths",
    "3-paths rest first=paths",
    "3-paths rest first=first_switch ends=cut_second_one_way,power,restart",
    "2-shrinking rest first=retire changes=power,restart,cut ends=return_apart",
    "2-arbiter-shrinking rest first=replace changes=power,restart,arbiter_restart ends=return_apart",
    "3-shrinking rest first=shrinking ends=shrinking ends=return,return_apart",
    "3-shrinking rest first=remove_absent,scale_down changes=power,restart,isolate ends=return_apart",
)
