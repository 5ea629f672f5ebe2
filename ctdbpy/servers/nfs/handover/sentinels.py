# SPDX-License-Identifier: GPL-3.0-or-later
"""Holds the sentinel locks of this node's roles. Each call may hang in the file system."""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.errors import CtdbpyError
from ctdbpy.net.rpc import oncrpc
from ctdbpy.servers.nfs.handover.core.model import SentinelStatus
from ctdbpy.servers.nfs.sentinel_locks import NAME, Sentinel

STEP_S: Final = 0.25
_SETTLE_S: Final = 1.0
#: Sentinels are acquired again this often: exports change, and users can delete the file.
_REFRESH_S: Final = 30.0


@dataclass(slots=True)
class _Role:
    number: int
    status: SentinelStatus | None = None
    due_s: float = 0.0
    backoff_s: float = STEP_S
    problem: str = ""
    sentinels: dict[Sentinel, Sentinel] = field(default_factory=dict)
    denied: set[Sentinel] = field(default_factory=set)


class Sentinels:
    """sentinels_of: those of a role; raises CtdbpyError and OSError."""

    def __init__(self, sentinels_of: Callable[[str], list[Sentinel]]) -> None:
        self._sentinels_of = sentinels_of
        self._roles: dict[str, _Role] = {}
        #: Why a sentinel cannot be locked, or "".
        self.problem = ""

    def inherit(self, names: Collection[str]) -> None:
        """The server may still have these roles' locks from an earlier process. `step` releases them."""
        with suppress(CtdbpyError, OSError):
            for name in names:
                self._roles[name] = _Role(0, sentinels={each: each for each in self._sentinels_of(name)})

    def step(
        self, now_s: float, wanted: Collection[tuple[str, int]]
    ) -> dict[tuple[str, int], SentinelStatus]:
        """Release and acquire what is due. Returns the roles that have sentinels, or are waiting for them."""
        for name in self._roles.keys() - dict(wanted).keys():
            if _release(self._roles[name], keep=()):
                del self._roles[name]
        for name, number in sorted(wanted):
            role = self._roles.setdefault(name, _Role(number))
            if role.number != number:
                role = self._roles[name] = _Role(number, sentinels=role.sentinels)
            if now_s >= role.due_s:
                role.status = self._acquire(name, role)
                role.backoff_s = min(2 * role.backoff_s, _REFRESH_S) if role.problem else STEP_S
                waits_s = {"held": _REFRESH_S, "none": _REFRESH_S, "settling": _SETTLE_S, "waiting": 0.0}
                role.due_s = now_s + waits_s.get(role.status, role.backoff_s)
        self.problem = next((role.problem for role in self._roles.values() if role.problem), "")
        return {(name, role.number): role.status or "waiting" for name, role in self._roles.items()}

    def pause_s(self, now_s: float, wanted: Collection[tuple[str, int]]) -> float:
        """The time until the next `step` has work, unless other roles are wanted by then."""
        if self._roles.keys() != dict(wanted).keys():
            return STEP_S  # A release has to be repeated.
        due_s = min((role.due_s for role in self._roles.values()), default=now_s + _REFRESH_S)
        return max(due_s - now_s, STEP_S)

    def _acquire(self, name: str, role: _Role) -> SentinelStatus:
        errors: dict[str, Exception] = {}
        is_late, sentinels = False, []
        try:
            sentinels = [role.sentinels.setdefault(each, each) for each in self._sentinels_of(name)]
            _release(role, keep=sentinels)
        except (CtdbpyError, OSError) as error:
            errors["the exports"] = error
        was_denied = bool(role.denied)
        for sentinel in sentinels:
            try:
                (role.denied.discard if sentinel.acquire() else role.denied.add)(sentinel)
            except oncrpc.RpcTimeoutError:
                is_late = True
            except (CtdbpyError, OSError) as error:
                errors[f"the export '{sentinel.path}'"] = error
        problems = (f"cannot lock '{NAME}' in {at}: {getattr(e, 'strerror', e)}" for at, e in errors.items())
        role.problem = next(problems, "")
        # An error does not show that a lock has been released.
        if is_late or role.denied:
            return "waiting"
        if errors or not sentinels:
            return "failed" if errors else "none"
        return "settling" if was_denied else "held"


def _release(role: _Role, *, keep: Collection[Sentinel]) -> bool:
    """Release a role's other sentinels. Returns False if that has to be repeated."""
    for sentinel in [each for each in role.sentinels if each not in keep]:
        try:
            sentinel.release()
        except oncrpc.RpcTimeoutError:
            return False
        except (CtdbpyError, OSError):
            pass  # The lock is gone with its server or export.
        del role.sentinels[sentinel]
        role.denied.discard(sentinel)
    return True
