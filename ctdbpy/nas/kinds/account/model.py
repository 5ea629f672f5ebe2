# SPDX-License-Identifier: GPL-3.0-or-later
"""Users and groups as values of the desired state."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import ClassVar, Final, Self

from ctdbpy.errors import InvalidArgument
from ctdbpy.nas.core.value import NODE, Value

#: Each distribution has this group for people. It owns the directory of a share that names no other.
USERS: Final = "users"
#: Above the ids that useradd and systemd hand out, so that no host takes one of ours later.
FIRST_ID: Final = 70000
_IDS: Final = range(1, 2**31 - 1)
_SYSTEM_IDS: Final = (range(1000), range(60001, 65536))
DESCRIPTION_MAX: Final = 100
#: An account that exists can have any name that keeps its meaning in /etc/group and in Samba's lists.
_MISREAD_NAME: Final = re.compile(r'^\d*$|^[-+#@& ]| $|  |[:,"%/\\]')


@dataclass(frozen=True, slots=True)
class Account(Value):
    """A user or a group.

    Attributes:
        id: Its uid or gid; 0 until it is planned.
        adopted: root has taken it over from a host.
    """

    LIMIT = 5000
    IS_LISTED = True
    #: Comes before its name in the lists of a share.
    SIGN: ClassVar = ""
    script = NODE

    name: str
    id: int = 0
    adopted: bool = False

    @classmethod
    def key_for(cls, name: str) -> str:
        return f"{cls.KIND}/{name.lower()}"

    @property
    def identity(self) -> str:
        """Its name in lower case, because Samba ignores the case."""
        return self.name.lower()

    @property
    def list_entry(self) -> str:
        """How the lists of a share name it."""
        return self.SIGN + self.name

    @property
    def is_system(self) -> bool:
        """Whether it has an id of the system. A membership in such a group may give rights on the hosts."""
        return bool(self.id) and any(self.id in each for each in _SYSTEM_IDS)

    def __str__(self) -> str:
        return f"the {self.KIND} {self.name!r}"

    def check(self, old: Account | None = None) -> None:
        if self.adopted:
            if not self.name.isprintable() or _MISREAD_NAME.search(self.name):
                raise InvalidArgument(
                    f"cannot use {self}: in a list, its name would be misread as a number, a group, "
                    "a variable or several names"
                )
        elif not re.fullmatch(r"(?!\d+$)\w[\w.-]{0,31}", self.name, re.ASCII):
            raise InvalidArgument(
                f"cannot use {self}: give up to 32 letters without accents, digits and . - _, and no number"
            )
        if old and (self.name, self.id, self.adopted) != (old.name, old.id, old.adopted):
            raise InvalidArgument(f"cannot change the name, id or origin of {old}: its files depend on them")
        if (self.id or self.adopted) and self.id not in _IDS:
            raise InvalidArgument(f"cannot use {self} with the id {self.id}: use {_IDS[0]} to {_IDS[-1]}")
        if self.is_system and not self.adopted:
            raise InvalidArgument(f"cannot give {self} the id {self.id}: it belongs to the system")

    def completed(self, old: Self | None) -> Self:
        """Keep the spelling, the id and the origin, which never change."""
        if old is None:
            return self
        return replace(self, name=old.name, id=self.id or old.id, adopted=old.adopted)


@dataclass(frozen=True, slots=True)
class Group(Account):
    """A local group. Its members are the users who name it."""

    KIND = "group"
    SIGN = "@"


@dataclass(frozen=True, slots=True)
class User(Account):
    """A local user. Only Samba has the password.

    Attributes:
        group, groups: The primary group, and the others.
        disabled: What the administrator has last asked for, if anything; see `logins`.
    """

    KIND = "user"

    description: str = ""
    group: str = USERS
    groups: list[str] = field(default_factory=list)
    disabled: bool | None = None

    @property
    def all_groups(self) -> set[str]:
        """The primary group and the others."""
        return {self.group, *self.groups}

    def completed(self, old: Self | None) -> Self:
        """A file that does not mention `disabled` enables nobody."""
        user = Account.completed(self, old)
        if old is not None and self.disabled is None:
            return replace(user, disabled=old.disabled)
        return user

    def normalized(self) -> User:
        return replace(self, groups=sorted(set(self.groups)))

    def check(self, old: Account | None = None) -> None:
        Account.check(self, old)
        if (
            len(self.description) > DESCRIPTION_MAX
            or ":" in self.description
            or not self.description.isprintable()
        ):
            raise InvalidArgument(
                f"cannot use the description {self.description!r}: give one line of up to {DESCRIPTION_MAX} "
                "characters, without ':'"
            )


@dataclass(frozen=True, slots=True)
class NextId(Value):
    """The counter of uids and gids. No lower id is assigned any more, because files may still have it.

    margin: a restore has added this to `id`. Ids in a range that a host uses do not count for it, so the next
    account may have to skip more.
    """

    KIND = "ids"
    script = NODE
    identity = "next"

    id: int = FIRST_ID
    margin: int = 0

    def __str__(self) -> str:
        return "the next id for users and groups"

    def check(self, old: NextId | None = None) -> None:
        if not (old or NextId()).id <= self.id <= _IDS.stop:
            raise InvalidArgument(f"cannot set {self} to {self.id}: it only grows, up to {_IDS.stop}")

    def completed(self, old: NextId | None) -> NextId:
        """Keep the higher of the two, so that an old dump can be applied."""
        if old is not None and old.id >= self.id:
            return old
        return self


def free_ids(first: int, used: Iterable[Sequence[int]]) -> Iterator[int]:
    """The ids from `first` that are in none of these ranges, each of which has its first and its last id."""
    for low, high in sorted(map(tuple, used)):
        yield from range(first, min(low, _IDS.stop))
        first = max(first, high + 1)
    yield from range(first, _IDS.stop)
    raise InvalidArgument("cannot assign an id: all are used, or lie in an idmap range; give one")


def conflicts(users: Sequence[User], groups: Sequence[Group]) -> Iterator[tuple[str, str]]:
    """Accounts that exclude each other, or that lack each other: both keys, each with the reason."""
    by_id: dict[tuple[str, int], Account] = {}
    for account in (*users, *groups):
        same = by_id.setdefault((account.KIND, account.id), account)
        if account.id and same is not account:
            text = f"cannot give the id {account.id} to {same} and {account}"
            yield account.key, text
            yield same.key, text
    names = {group.name for group in groups} | {USERS}
    for user in users:
        for name in sorted(user.all_groups - names):
            yield Group.key_for(name), f"cannot remove the group {name!r}: {user} is in it"
            yield user.key, f"cannot put {user} into the group {name!r}: it is not in 'ctdbctl group list'"
