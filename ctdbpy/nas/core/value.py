# SPDX-License-Identifier: GPL-3.0-or-later
"""The value of an entry: what the administrator asks for, and the rules that need no host.

Values are frozen dataclasses. They are stored as JSON, without the fields that have their default. Add
fields, and never rename one.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import MISSING, fields
from typing import Any, ClassVar, Final, Self, TypeVar

from ctdbpy.errors import InvalidArgument
from ctdbpy.nas.core.needs import Needs
from ctdbpy.servers.storage import snapshot_schedule

#: The event script of entries that need no server.
NODE: Final = "00.ctdb"
SAMBA: Final = "50.samba"
WINBIND: Final = "49.winbind"
NFS: Final = "60.nfs"
LOCK_FORWARDING: Final = "61.nlm-forward"
ISCSI: Final = "70.iscsi"

_QUOTAS: Final = range(1 << 20, 1 << 62)

#: A value as it is stored.
Fields = dict[str, Any]


class Value:
    """The base of all values. Code outside a kind uses only what is declared here."""

    __slots__ = ()

    __dataclass_fields__: ClassVar[dict[str, Any]]

    #: The first part of the key of each such entry.
    KIND: ClassVar[str]
    #: The most entries that a document may have of these; 0 if only its size limits them.
    LIMIT: ClassVar[int] = 0
    #: nas.yaml has a list of these, and `apply --prune` removes those that the list lacks.
    IS_LISTED: ClassVar = False
    #: A server offers these to its clients.
    IS_SERVED: ClassVar = False
    #: A server needs these to serve anything.
    IS_BASIS: ClassVar = False
    #: The nodes have to check a new value before it is committed.
    NEEDS_SURVEY: ClassVar = True
    #: The server's own health check reports a value that the server refuses.
    IS_MONITORED: ClassVar = False

    #: The event script that serves it.
    script: str

    @classmethod
    def key_for(cls, name: str) -> str:
        """The key of the entry with this name, in any spelling that the server takes for the same."""
        return f"{cls.KIND}/{name}"

    @classmethod
    def script_for(cls, _identity: str) -> str:
        """The event script of an entry whose value may be gone already."""
        return cls.script

    @classmethod
    def from_fields(cls, stored: Fields) -> Self:
        """The reverse of `to_fields`. Fields of a later release are left out."""
        return cls(**known_fields(cls, stored))

    def to_fields(self) -> Fields:
        """The value for JSON. To store it, use `entries.encode`, which adds what older releases need."""
        return changed_fields(self)

    @property
    def identity(self) -> str:
        """What tells it from the other values of its class."""
        raise NotImplementedError

    @property
    def key(self) -> str:
        """The name of its entry, such as "share/docs"."""
        return f"{self.KIND}/{self.identity}"

    @property
    def paths(self) -> list[str]:
        """The directories or files of the host that it serves."""
        return []

    @property
    def trees(self) -> list[str]:
        """The same, as directories or files that exist under these names."""
        return self.paths

    def needs(self) -> Needs:
        """What the hosts must have for it, beside the document."""
        return Needs()

    def check(self, old: Self | None = None) -> None:
        """Raise InvalidArgument if it is wrong by itself, or cannot replace `old`."""

    def must_close_first(self, old: Self | None) -> bool:
        """Whether all nodes have to stop serving `old` before any of them serves this value."""
        return False

    def for_file(self) -> Self:
        """The value as `dump` prints it, so that an empty cluster accepts it, too."""
        return self

    def normalized(self) -> Self:
        """A value of nas.yaml in the one spelling that `check` accepts. Raises InvalidArgument."""
        return self

    def completed(self, old: Self | None) -> Self:
        """A value of nas.yaml, with what the cluster has found out, and what the file need not say."""
        return self

    def lost_protection(self, old: Self) -> str:
        """How it is more open than `old` for lack of a field, as the end of a sentence; or ""."""
        return ""

    def with_addresses(self, new: Mapping[str, str]) -> Self:
        """The value for a cluster whose public addresses are replaced by these."""
        return self

    def closed(self) -> Self | None:
        """The value with which its server closes all its files. None if the entry has to go for that."""
        return None

    def reopened(self, present: Self | None) -> Self | None:
        """What takes `closed` back. present: what the entry has now. None if there is nothing to open."""
        return None if present else self

    def moved(self, new_path: Callable[[str], str]) -> Self:
        """The value whose clients get the copies of its files, at the paths that this function gives."""
        return self


class Switch(Value):
    """A value that is on or off."""

    __slots__ = ()

    is_on: bool


class ServedDirectory(Value):
    """A directory that clients reach by SMB or NFS.

    Attributes:
        owner, group: For the directory, if that is new or empty.
        quota: In bytes; 0 for none.
        snapshots: A schedule of `storage.snapshot_schedule`.
    """

    __slots__ = ()

    IS_LISTED = True
    IS_SERVED = True

    path: str
    owner: str
    group: str
    quota: int
    snapshots: str

    @property
    def label(self) -> str:
        """What an administrator calls it in commands."""
        return self.path

    @property
    def client(self) -> str:
        """The VFS module by which `path` is one inside the file system; "" if it is a path of the host."""
        return ""

    @property
    def directory(self) -> str:
        """What tells its directory from others."""
        return self.path

    @property
    def paths(self) -> list[str]:
        if self.client:
            return []
        return [self.path]

    @property
    def storage_needs(self) -> list[str]:
        """What its file system has to support."""
        return names_of_set({"quota": self.quota, "snapshots": self.snapshots})

    def _check_storage(self) -> None:
        """Refuse a quota so small that its unit is probably missing, and a misspelled schedule."""
        if self.quota and self.quota not in _QUOTAS:
            raise InvalidArgument(f"cannot use {self}: its quota is {self.quota} bytes; give at least 1M")
        if snapshot_schedule.normalize(self.snapshots) != self.snapshots:
            raise InvalidArgument(f"cannot use {self}: its schedule of snapshots is not in normal form")


V = TypeVar("V", bound=Value)

#: By key, the new value of each entry that changes. None removes the entry.
Changes = Mapping[str, Value | None]


def select(kind: type[V], changes: Changes) -> dict[str, V]:
    """The values of one class, by key."""
    return {key: value for key, value in changes.items() if isinstance(value, kind)}


def names_of_set(settings: Mapping[str, object]) -> list[str]:
    """The names of the settings that are true, in their order."""
    return [name for name, setting in settings.items() if setting]


def changed_fields(instance: Any) -> Fields:
    """The fields of a dataclass that differ from their defaults."""
    stored = {}
    for each in fields(instance):
        default = each.default
        if each.default_factory is not MISSING:
            default = each.default_factory()
        item = getattr(instance, each.name)
        if item != default:
            stored[each.name] = item
    return stored


def known_fields(dataclass: type[Any], stored: Fields) -> Fields:
    """The stored fields that a dataclass has."""
    return {name: item for name, item in stored.items() if name in dataclass.__match_args__}
