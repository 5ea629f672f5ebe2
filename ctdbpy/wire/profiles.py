# SPDX-License-Identifier: GPL-3.0-or-later
"""Profiles: what nodes tell each other about themselves, as key-value pairs.

A new field needs no new layout. Set it in `own_profile` (core.membership.profiles), give `Profile` a property
that reads it, and add it to docs/internals/protocol.md. The meaning of a name never changes, and no name
is used again. Readers ignore names that they do not know, and a missing name reads as "". Upstream's daemons
and our first release send no profiles.

Source: docs/internals/protocol.md, "Own controls and messages".
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import cached_property, lru_cache
from typing import ClassVar, Final, Self

from ctdbpy.errors import ProtocolError
from ctdbpy.policy.comparison import Faults
from ctdbpy.wire.buffers import Reader, Writer, encode_text, read_entries, write_list
from ctdbpy.wire.codecs import Structure
from ctdbpy.wire.text import reason_text

NAME_MAX: Final = 32
TEXT_MAX: Final = 512
FIELDS_MAX: Final = 64
#: Maximum number of profiles in one list, more than a cluster has nodes. A longer list is refused.
PROFILES_MAX: Final = 1024
#: Feature: the node pushes records as Samba 4.25 expects, and deletes the records of closed handles.
PERSISTENT_HANDLES: Final = "persistent-handles"
#: Feature: during a recovery, the node stores commits to the databases that are rebuilt already.
EARLY_COMMITS: Final = "early-commits"
#: Feature: the node answers CHECK_HEALTH and GET_FALLBACK_IPS.
HEALTH_CHECKS: Final = "health-checks"
#: Feature: the node has the fields `failed` and `hung`, and answers CHECK_FAULTS.
NAMED_FAULTS: Final = "named-faults"
#: Feature: the node answers PLAN_FAILBACK and FAIL_BACK_IP, and as leader SRVID_FAILBACK_NOW.
GUARDED_FAILBACK: Final = "guarded-failback"
#: Feature: the node keeps and forwards SMB clients. As leader, it decides when kept clients have to leave.
FORWARDED_CLIENTS: Final = "forwarded-clients"
#: Feature: the node answers PAUSE_CLUSTER.
CLUSTER_PAUSE: Final = "cluster-pause"
#: Feature: the node reconciles itself with the desired state.
DESIRED_STATE: Final = "desired-state"
#: Feature: the node knows the ACLs, purposes, quotas and snapshots of shares, and the FSALs of exports.
SHARE_PURPOSES: Final = "share-purposes"
#: Feature: the node waits for the steps of a change of the desired state, and knows the options of shares.
PLANNED_CHANGES: Final = "planned-changes"
#: Feature: the node tells a share that is not to write through from one with the default.
WRITE_THROUGH_DEFAULT: Final = "write-through-default"
#: Feature: the node gives smbd the SIDs of the domain accounts that a share names.
ACCOUNT_SIDS: Final = "account-sids"
#: Feature: as leader, the node does not choose a copy that is reported as damaged.
VERIFIED_COPIES: Final = "verified-copies"
#: It keeps its own copy of a database if the announced history is UNDECIDED.
UNDECIDED_COPIES: Final = "undecided-copies"
#: Feature: the node keeps the histories of its databases.
HISTORIES: Final = "histories"
#: Feature: the node takes part in directory rebuilds. As leader, it waits for the records of a drained node.
DIRECTORY_REBUILD: Final = "directory-rebuild"
#: Feature: the node answers GET_UNCONFIRMED_COPIES, and as leader sends CONFIRM_LEFT_COPY.
CONFIRMED_COPIES: Final = "confirmed-copies"
#: Feature: at a remote site, the node sends SRVID_PROCESS_ENDED.
PROCESS_ENDS: Final = "process-ends"
#: Feature: the node answers TRY_EMPTY_RECORDS.
TWO_PASS_VACUUM: Final = "two-pass-vacuum"
#: Feature: the node keeps the standing risks of all nodes, and sends SRVID_RISKS.
RISK_REPORTS: Final = "risk-reports"

#: The field `storage` if other hosts have the same address for the file system.
NO_ADDRESS: Final = "none"
#: The field `lock` if no cluster lock is configured. Else `holds`, `seen` or `free` makes its text.
NO_LOCK: Final = "none"
_HOLDS: Final = "holds "
_FREE: Final = "free "


def holds(attempt: int) -> str:
    """This node holds the lock, which it took in this attempt."""
    return f"{_HOLDS}{attempt}"


def seen(leader: int) -> str:
    """This node finds the lock held, as it should be while `leader` leads."""
    return f"seen {leader}"


def free(leader: int, hold: str, *, again: bool = False) -> str:
    """This node could take the lock, although `leader` leads and should hold it.

    hold: the leader's own text about the lock before this check. If that has changed since, the leader has
        reacquired the lock, and may have released it just during the check.
    again: this node could also take the lock when another node led.
    """
    return f"{_FREE}{leader} {hold.removeprefix(_HOLDS)}{' again' if again else ''}"


def is_free(view: str) -> bool:
    """True if a node could take the lock, under any leader."""
    return view.startswith(_FREE)


def join_names(names: frozenset[str]) -> str:
    """The text of the fields `failed` and `hung`. No script has a slash in its name."""
    return "/".join(sorted(names))


def parse_faults(failed: str, hung: str) -> Faults:
    """The faults in two texts of `join_names`."""
    return Faults(frozenset(failed.split("/")) - {""}, frozenset(hung.split("/")) - {""})


@dataclass(frozen=True)
class Profile(Structure):
    """What a node tells about itself: pairs of a name and a line of text."""

    pnn: int
    fields: tuple[tuple[str, str], ...] = ()

    SIZE_MIN: ClassVar[int] = 8

    @classmethod
    def of(cls, pnn: int, **fields: str) -> Self:
        """Make a profile with these fields."""
        return cls(pnn, tuple(fields.items())).cleaned()

    def cleaned(self) -> Self:
        """A copy that can be shown to administrators: lines of printable characters, cut to the limit."""
        return type(self)(self.pnn, _cleaned(self.fields))

    def changed(self, **fields: str) -> Self:
        """A copy in which these fields are changed or added."""
        return replace(self, fields=tuple((dict(self.fields) | fields).items()))

    def get(self, name: str) -> str:
        """The text with this name; "" if the node does not send it."""
        return self._by_name.get(name, "")

    @cached_property
    def _by_name(self) -> dict[str, str]:
        return dict(self.fields)

    @property
    def version(self) -> str:
        """The release of its daemon."""
        return self.get("version")

    @cached_property
    def features(self) -> frozenset[str]:
        """Names of features that its daemon has and older ones have not."""
        return frozenset(self.get("features").split())

    @cached_property
    def faults(self) -> Faults:
        """What its last health checks have found."""
        return parse_faults(self.get("failed"), self.get("hung"))

    @property
    def awaits_domain(self) -> bool:
        """Its winbindd has not reached a domain controller since it has started."""
        return self.get("domain") == "awaited"

    @property
    def is_under_agent(self) -> bool:
        """Pacemaker's resource agent runs its daemon, and restarts it if the node is stopped or banned."""
        return self.get("manager") == "pacemaker"

    @property
    def falls_back_to_lock(self) -> bool:
        """It makes the cluster lock the quorum before a majority shuts down."""
        return self.get("fallback") == "lock"

    @property
    def quorum(self) -> str:
        """The quorum that it needs in order to serve."""
        return self.get("quorum")

    @cached_property
    def lock(self) -> str:
        """What it knows about the cluster lock: see `NO_LOCK`."""
        return self.get("lock")

    @property
    def holds_lock(self) -> bool:
        """True if it holds the cluster lock."""
        return self.lock.startswith(_HOLDS)

    @property
    def lock_doubt(self) -> str:
        """Why its cluster lock cannot be the same as that of the other nodes."""
        return self.get("lock_doubt")

    @property
    def lock_disk(self) -> str:
        """The disk with its lock file, if that is a local disk which other nodes do not share."""
        return self.get("lock_disk")

    @property
    def watchdog_ms(self) -> int:
        """The time after which its watchdog resets it, 0 if it has none."""
        text = self.get("watchdog")
        return int(text) if text.isdecimal() and text.isascii() and len(text) < 9 else 0

    @property
    def disk(self) -> str:
        """The state of its path to the heartbeat disk: `works`, `slow`, `lost`, or "" without one."""
        return self.get("disk")

    @property
    def recovery(self) -> str:
        """Why the recoveries that it led have failed."""
        return self.get("recovery")

    @property
    def keys(self) -> tuple[str, ...]:
        """The ids of its cluster keys, the one that it uses first."""
        return tuple(self.get("keys").split())

    def write(self, writer: Writer) -> None:
        writer.u32(self.pnn, "pnn").u32(len(self.fields), "num")
        if len(self.fields) > FIELDS_MAX:
            raise ProtocolError(f"cannot encode 'Profile': {len(self.fields)} fields are too many")
        for name, text in self.fields:
            for value, limit in ((name, NAME_MAX), (text, TEXT_MAX)):
                data = encode_text(value, name)
                if len(data) > limit:
                    raise ProtocolError(
                        f"cannot encode 'Profile': field {name!r} is too long ({len(data)} bytes)"
                    )
                writer.counted(data, name)

    @classmethod
    def read(cls, reader: Reader) -> Self:
        pnn, number = reader.u32("pnn"), reader.count(8, "num")
        if number > FIELDS_MAX:
            raise reader.error("num", f"{number} fields, no more than {FIELDS_MAX} are allowed")
        texts = reader.texts((NAME_MAX, TEXT_MAX) * number)
        return cls(pnn, tuple(zip(texts[::2], texts[1::2], strict=True)))


@lru_cache(maxsize=64)
def _cleaned(fields: tuple[tuple[str, str], ...]) -> tuple[tuple[str, str], ...]:
    """Cached, because the leader resends all profiles in each recovery."""
    return tuple((reason_text(name), reason_text(text)) for name, text in fields)


@dataclass(frozen=True, slots=True)
class Profiles(Structure):
    """The profiles of several nodes."""

    entries: tuple[Profile, ...] = ()

    def write(self, writer: Writer) -> None:
        write_list(writer, self.entries)

    @classmethod
    def read(cls, reader: Reader) -> Self:
        number = reader.count(Profile.SIZE_MIN, "num")
        if number > PROFILES_MAX:
            raise reader.error("num", f"{number} profiles, no more than {PROFILES_MAX} are allowed")
        return cls(read_entries(reader, Profile, number))
