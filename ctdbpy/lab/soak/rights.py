# SPDX-License-Identifier: GPL-3.0-or-later
"""An administrator who grants and revokes rights during the faults, and clients that keep trying them.

Each right has a client at each address. It keeps its connection for as long as it may write, and otherwise
logs in or mounts again and again. So it finds a session that outlasts its right, and a node that serves
before it knows of a change.
"""

from __future__ import annotations

import itertools
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from copy import copy
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Final

from ctdbpy.errors import LabError
from ctdbpy.lab.bed import CLIENT_NETWORK, UID, Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.nfs import MOUNTS, NfsError, NfsHost
from ctdbpy.lab.services import USER
from ctdbpy.lab.soak.history import History, Revocation, Use
from ctdbpy.lab.soak.nas import Nas

#: So many rights are revoked in a burst.
_CHANGES: Final = 2
_INTERVAL_S: Final = 1.5
#: A node that returns may serve an old right only for a moment, so a client without an answer retries soon.
_RECONNECT_S: Final = 0.1
_TIMEOUT_S: Final = 20.0
_COMMAND_TIMEOUT_S: Final = 90.0
_COMMAND_RETRY_S: Final = 2.0
_POLL_S: Final = 0.2
_OTHER_NETWORK: Final = "192.0.2.0/24"
_BUILDS, _IMAGES = "/cluster/builds", "/cluster/images"


@dataclass(frozen=True, slots=True)
class Right:
    """A right to write to `place`: for `user` to a share, or by `nfs_version` to an export.

    `grant` and `revoke` are words for ctdbctl. They can be repeated if their outcome is unknown.
    """

    name: str
    grant: str
    revoke: str
    place: str
    user: str = ""
    nfs_version: int = 0


RIGHTS: Final = (
    Right(
        "bob's group", "user set bob --add-group sales", "user set bob --remove-group sales", "sales", "bob"
    ),
    Right("carl's login", "user enable carl", "user disable carl", "common", "carl"),
    Right(
        "dora's share",
        f"share set team --allow {USER} --allow dora",
        f"share set team --allow {USER}",
        "team",
        "dora",
    ),
    Right("the writable share", "share set drop --no-read-only", "share set drop --read-only", "drop", USER),
    Right(
        "the writable export",
        f"export set {_BUILDS} --no-read-only",
        f"export set {_BUILDS} --read-only",
        _BUILDS,
        nfs_version=3,
    ),
    Right(
        "the export's network",
        f"export set {_IMAGES} {CLIENT_NETWORK}",
        f"export set {_IMAGES} {_OTHER_NETWORK}",
        _IMAGES,
        nfs_version=3,
    ),
)


class Rights:
    """The administrator and the clients. `changes`: how many commands have succeeded."""

    def __init__(
        self, nas: Nas, bed: Bed, history: History, stopping: threading.Event, log: Callable[[str], None]
    ) -> None:
        self._nas = nas
        self._bed = bed
        self._history = history
        self._stopping = stopping
        self._log = log
        self._rights = [each for each in RIGHTS if each.user or nas.spec.serves("nfs")]
        self._revoked: dict[Right, Revocation] = {}
        #: The rights that are still to be changed, each with the time from which on.
        self._pending: deque[tuple[Right, float]] = deque()
        self._last_error = ""
        #: By right and address: when the latest answered attempt began, and the refusal or "".
        self._answers: dict[tuple[Right, str], tuple[float, str]] = {}
        self._machines = ExitStack()
        self.changes = 0

    def create(self) -> None:
        """Add the accounts, shares and exports, and revoke every other right. Raises `LabError`."""
        bed = self._bed
        bed.add_users("bob", "carl", "dora")
        bed.ctl("group add sales")
        bed.ctl("user set bob --add-group sales")
        bed.ctl("share add sales /cluster/sales --group sales")
        for share in ("common", "team", "drop"):
            bed.ctl(f"share add {share} /cluster/{share}")
        for right in self._rights:
            if right.nfs_version:
                bed.ctl(f"export add {right.place} {CLIENT_NETWORK} --owner {UID}")
        self._pending += [(right, 0.0) for right in self._rights[::2]]

    def loops(self) -> Iterator[Callable[[], None]]:
        """Yield one function for the administrator, and one for each client."""
        yield self._administer
        for right, address in itertools.product(self._rights, self._nas.addresses):
            if right.nfs_version:
                machine = NfsHost(self._nas.lab, self._nas.client_of(address), patience_s=_TIMEOUT_S)
                session = partial(_nfs_session, self._machines.enter_context(machine), right, address)
            else:
                session = partial(_smb_session, self._nas, right, address)
            yield partial(self._try, right, address, session)

    def close(self) -> None:
        self._machines.close()

    def change_some(self, random: Random, delay_s: float) -> None:
        """After this time, revoke some rights, and then grant as many others."""
        granted = [each for each in self._rights if each not in self._revoked]
        revoked = [each for each in self._rights if each in self._revoked]
        due_s = time.monotonic() + delay_s
        for rights in (granted, revoked):
            self._pending += [(right, due_s) for right in random.sample(rights, min(_CHANGES, len(rights)))]

    @property
    def is_changing(self) -> bool:
        return bool(self._pending)

    def lacks(self, since_s: float) -> Iterator[str]:
        """Yield what is not done: a command, or a client that has not got the right answer since then."""
        if self._pending:
            yield f"the administrator has not changed all rights ({self._last_error or 'no error'})"
            return
        for right, address in itertools.product(self._rights, self._nas.addresses):
            at_s, refusal = self._answers.get((right, address), (-math.inf, ""))
            if at_s < since_s:
                yield f"the client of {right.name} at {address} gets no answer"
            elif bool(refusal) != (right in self._revoked):
                yield f"the client of {right.name} at {address} gets {refusal or 'a revoked right'}"

    def _administer(self) -> None:
        """A cluster in trouble refuses many commands. The administrator then tries the next node."""
        hosts = itertools.cycle(self._nas.hosts)
        while not self._stopping.wait(_POLL_S):
            if self._pending and self._pending[0][1] <= time.monotonic():
                if self._change(self._pending[0][0], next(hosts)):
                    self._pending.popleft()
                else:
                    self._stopping.wait(_COMMAND_RETRY_S)

    def _change(self, right: Right, host: str) -> bool:
        revocation = self._revoked.get(right)
        if revocation:
            # A command that fails may have committed all the same.
            revocation.ended_s = min(revocation.ended_s, time.monotonic())
        command = right.grant if revocation else right.revoke
        done = self._nas.run(host, f"exec ctdbctl {command}", _COMMAND_TIMEOUT_S)
        if done is None:
            return False
        if done.returncode != 0:
            self._last_error = f"'{command}' on {host}: {' '.join(done.stderr.split())}"
            self._log(f"    refused, {self._last_error}")
            return False
        if revocation:
            del self._revoked[right]
        else:
            self._revoked[right] = Revocation(right.name, time.monotonic())
            self._history.revocations.append(self._revoked[right])
        self.changes += 1
        self._last_error = ""
        self._log(f"    on {host}: {command} {' '.join(done.stderr.split())}".rstrip())
        return True

    def _try(self, right: Right, address: str, session: Callable[[], Iterator[None]]) -> None:
        while not self._stopping.is_set():
            began_s = time.monotonic()
            try:
                for _written in session():
                    self._history.uses.append(Use(right.name, address, began_s, time.monotonic()))
                    self._answers[right, address] = (began_s, "")
                    if self._stopping.wait(_INTERVAL_S):
                        return
                    began_s = time.monotonic()
            except (smb.SmbError, NfsError) as refusal:
                self._answers[right, address] = (began_s, str(refusal))
                self._history.refusals += 1
                self._stopping.wait(_INTERVAL_S)
            except (OSError, LabError):
                self._stopping.wait(_RECONNECT_S)


def _smb_session(nas: Nas, right: Right, address: str) -> Iterator[None]:
    """Log in, and yield after each write."""
    with closing(nas.connect(address, _TIMEOUT_S, right.place, right.user)) as connection:
        file = connection.call(smb.create(f"{right.user}-{address}", smb.READ_AND_WRITE, smb.OPEN_IF)).handle
        while True:
            connection.call(smb.write(file, 0, b"x", through=True))
            yield


def _nfs_session(machine: NfsHost, right: Right, address: str) -> Iterator[None]:
    """Mount, and yield after each write."""
    session = copy(machine)
    session.cleanup, session.notice_handlers = ExitStack(), []
    with session:
        mount = MOUNTS[right.nfs_version](session, address, right.place)
        file = mount.open(address)
        while True:
            mount.write(file, 0, b"x")
            yield
