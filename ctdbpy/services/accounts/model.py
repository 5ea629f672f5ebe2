# SPDX-License-Identifier: GPL-3.0-or-later
"""Users and groups as values of the desired state. This module does no I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import ClassVar, Final

from ctdbpy.errors import InvalidArgument

#: Each distribution has this group for people. It owns the directory of a share that names no other.
USERS: Final = "users"
#: Above the ids that useradd and systemd hand out, so that no host takes one of ours later.
FIRST_ID: Final = 70000
_IDS: Final = range(1, 2**31 - 1)
_SYSTEM_IDS: Final = (range(1000), range(60001, 65536))
_DESCRIPTION_MAX: Final = 100


@dataclass(frozen=True, slots=True)
class Account:
    """id: its uid or gid; 0 until it is planned. adopted: root has taken it over from a host."""

    KIND: ClassVar[str]
    script: ClassVar = "00.ctdb"

    name: str
    id: int = 0
    adopted: bool = False

    @property
    def identity(self) -> str:
        """Samba ignores the case of a name."""
        return self.name.lower()

    @property
    def list_entry(self) -> str:
        """How the lists of a share name it."""
        return f"@{self.name}" if isinstance(self, Group) else self.name

    @property
    def is_system(self) -> bool:
        """Only an adopted account can be. A membership in such a group may give rights on the hosts."""
        return bool(self.id) and any(self.id in each for each in _SYSTEM_IDS)

    def __str__(self) -> str:
        return f"the {self.KIND} {self.name!r}"

    def check(self, old: Account | None = None) -> None:
        """Raises InvalidArgument."""
        if not re.fullmatch(r"(?!\d+$)\w[\w.-]{0,31}", self.name, re.ASCII):
            raise InvalidArgument(
                f"cannot use {self}: give up to 32 letters without accents, digits and . - _, and no number"
            )
        if old and (self.name, self.id, self.adopted) != (old.name, old.id, old.adopted):
            raise InvalidArgument(f"cannot change the name, id or origin of {old}: its files depend on them")
        if (self.id or self.adopted) and self.id not in _IDS:
            raise InvalidArgument(f"cannot use {self} with the id {self.id}: use {_IDS[0]} to {_IDS[-1]}")
        if self.is_system and not self.adopted:
            raise InvalidArgument(f"cannot give {self} the id {self.id}: it belongs to the system")


@dataclass(frozen=True, slots=True)
class Group(Account):
    """A local group. Its members are the users who name it."""

    KIND: ClassVar = "group"


@dataclass(frozen=True, slots=True)
class User(Account):
    """A local user. group: the primary one. groups: the others. Only Samba has the password."""

    KIND: ClassVar = "user"

    description: str = ""
    group: str = USERS
    groups: list[str] = field(default_factory=list)

    @property
    def all_groups(self) -> set[str]:
        return {self.group, *self.groups}

    def check(self, old: Account | None = None) -> None:
        """Raises InvalidArgument."""
        Account.check(self, old)
        if (
            len(self.description) > _DESCRIPTION_MAX
            or ":" in self.description
            or not self.description.isprintable()
        ):
            raise InvalidArgument(
                f"cannot use the description {self.description!r}: give one line of up to {_DESCRIPTION_MAX} "
                "characters, without ':'"
            )


@dataclass(frozen=True, slots=True)
class NextId:
    """No lower id is assigned any more, because files may still have it."""

    KIND: ClassVar = "ids"
    script: ClassVar = Account.script
    identity: ClassVar = "next"

    id: int = FIRST_ID

    def __str__(self) -> str:
        return "the next id for users and groups"

    def check(self, old: NextId | None = None) -> None:
        """Raises InvalidArgument."""
        if not (old or NextId()).id <= self.id <= _IDS.stop:
            raise InvalidArgument(f"cannot set {self} to {self.id}: it only grows, up to {_IDS.stop}")


def free_ids(first: int, used: Iterable[Sequence[int]]) -> Iterator[int]:
    """The ids from `first` that are in none of these ranges, each of which has its first and its last id."""
    for low, high in sorted(map(tuple, used)):
        yield from range(first, min(low, _IDS.stop))
        first = max(first, high + 1)
    yield from range(first, _IDS.stop)
    raise InvalidArgument("cannot assign an id: all are used, or lie in an idmap range; give one")


def conflicts(users: Sequence[User], groups: Sequence[Group]) -> Iterator[tuple[User | Group, str]]:
    """Accounts that exclude each other, or that lack each other: both, each with the reason."""
    by_id: dict[tuple[str, int], User | Group] = {}
    accounts: list[User | Group] = [*users, *groups]
    for each in accounts:
        if each.id and (same := by_id.setdefault((each.KIND, each.id), each)) is not each:
            for value in (each, same):
                yield value, f"cannot give the id {each.id} to {same} and {each}"
    names = {USERS, *(each.name for each in groups)}
    for user in users:
        for name in sorted(user.all_groups - names):
            yield Group(name), f"cannot remove {Group(name)}: {user} is in it"
            yield user, f"cannot put {user} into {Group(name)}: it is not in 'ctdbctl group list'"
