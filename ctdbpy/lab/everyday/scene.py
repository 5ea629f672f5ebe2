# SPDX-License-Identifier: GPL-3.0-or-later
"""What an everyday event acts on, and how it is undone."""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from functools import partial
from typing import Final

from ctdbpy.errors import CtdbpyError, LabError
from ctdbpy.lab import clock, slow_disk
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.lab import Lab
from ctdbpy.lab.services import PASSWORD
from ctdbpy.wire.controls import Control
from ctdbpy.wire.tunables import Tunables

#: What a bed needs for the events: the daemon's environment, packages in its image, and `install`.
ENVIRON: Final = {"LD_PRELOAD": f"{clock.LIBRARY}:{slow_disk.LIBRARY}"}
PACKAGES: Final = ("bindfs",)
#: Silence that the default `PauseTolerance` covers, with a margin for a busy machine.
TOLERATED_S: Final = 6.0
#: By then the cluster has acted on a part of a node that it takes for broken.
SUSPECTED_S: Final = 30.0

_CHECK_TIMEOUT_S: Final = 60.0
_serial = itertools.count(1)


def install(lab: Lab) -> None:
    """Give the nodes the libraries of `ENVIRON`."""
    clock.install(lab)
    slow_disk.install(lab)


def require(is_true: object, claim: str) -> None:
    """Raise `LabError` unless the event has had this effect."""
    if not is_true:
        raise LabError(f"cannot confirm that {claim}")


class Scene(ExitStack):
    """One event on a bed. The end of the `with` block undoes it, also after an error.

    An event of a single host hits `node`. `name` is new, for whatever the event adds. Methods raise
    `LabError`, so a script verifies its own effect by a command that would fail without it.
    """

    def __init__(self, bed: Bed, node: str) -> None:
        super().__init__()
        self.bed = bed
        self.lab = bed.lab
        self.node = node
        self.nodes = bed.lab.nodes
        self.peer = self.nodes[self.nodes.index(node) - 1]
        self.name = f"everyday{next(_serial):04}"

    # --- commands ---------------------------------------------------------------------------------

    def run(self, script: str, host: str = "") -> str:
        """Run lines of shell, by default on `node`."""
        return self.lab.shell(host or self.node, script)

    def run_everywhere(self, script: str) -> list[str]:
        return self.bed.on_all_nodes(partial(self.run, script))

    def undo_by(self, script: str, hosts: Sequence[str] = ()) -> None:
        """Run lines of shell at the end, by default on `node`. They may find the event half done."""

        def undo() -> None:
            with ThreadPoolExecutor() as pool:
                list(pool.map(partial(self._undo, script), hosts or [self.node]))

        self.callback(undo)

    def edit_everywhere(self, file: str, script: str) -> None:
        """Run lines of shell that change a file on all nodes. At the end it has its old content again."""
        saved = f"/var/local/{self.name}{file.replace('/', '-')}"
        self.undo_by(f"if [ -e {saved} ]; then cat {saved} >{file}; rm {saved}; fi", self.nodes)
        self.run_everywhere(f"cp {file} {saved}.new; mv {saved}.new {saved}\n{script}")

    def add_share(self, path: str) -> None:
        """Add the share `name`, which no client uses."""
        if self.bed.flavour == "ctdbpy":
            self.undo_addition("share", self.name)
            self.run(f"ctdbctl share add {self.name} {path}")
        else:
            self.undo_by(f"net conf delshare {self.name}")
            self.run(f"mkdir -p {path}; chmod 777 {path}; net conf addshare {self.name} {path} writeable=y")

    def undo_addition(self, subject: str, name: str) -> None:
        """Remove a share, an export, a user or an address at the end, if it is there."""
        remove = f"ctdbctl {subject} remove {name} --yes"
        self.undo_by(f'{remove} || {{ all=$(ctdbctl {subject} list) && ! echo "$all" | grep -F {name}; }}')

    def connect(self, address: str, timeout_s: float = 20.0, share: str = "") -> smb.SmbConnection:
        """Log a new client in. Raises `OSError`, too."""
        with self.lab.network("c0"):
            return smb.SmbConnection(
                address, share or self.bed.share, self.bed.user, PASSWORD, timeout_s=timeout_s
            )

    # --- time -------------------------------------------------------------------------------------

    def wait(self, duration_s: float) -> None:
        time.sleep(max(0.0, duration_s))

    def check_health(self) -> None:
        """Return when each node has run a health check, whatever its result."""
        if self.bed.flavour == "ctdbpy":
            self.bed.on_all_nodes(self._check_health)
        else:
            self.wait(Tunables().monitor_interval + 2)

    def check_node(self) -> None:
        """Return when `node` has run a health check, whatever its result."""
        self._check_health(self.node)

    def last(self, duration_s: float = 0.0) -> None:
        """Let the event last for at least this time, and for two health checks."""
        until_s = time.monotonic() + duration_s
        self.check_health()
        self.check_health()
        self.wait(until_s - time.monotonic())

    # --- hardware ---------------------------------------------------------------------------------

    def cut(self, host: str, side: str, manner: str) -> AbstractContextManager[None]:
        return _between(partial(self.lab.cut, host, side, manner=manner), partial(self.lab.uncut, host, side))

    def unheard(self, host: str, peer: str, side: str) -> AbstractContextManager[None]:
        link = (host, peer, side)
        return _between(partial(self.lab.silence, *link), partial(self.lab.unsilence, *link))

    def paused(self, host: str) -> AbstractContextManager[None]:
        return _between(partial(self.lab.freeze, host, silent=True), partial(self.lab.thaw, host))

    # --- private ----------------------------------------------------------------------------------

    def _undo(self, script: str, host: str) -> None:
        self.lab.shell(host, script)

    def _check_health(self, host: str) -> None:
        if self.lab.layout.kernel:
            self.run("ctdbctl script run monitor --yes || true", host)
            return
        try:
            with closing(self.bed.cluster.connect(host)) as daemon:
                daemon.controls(Control.CHECK_HEALTH, nodes=[daemon.pnn], timeout_s=_CHECK_TIMEOUT_S)
        except CtdbpyError as error:
            raise LabError(f"cannot ask '{host}' for a health check: {error}") from None


@contextmanager
def _between(begin: Callable[[], None], end: Callable[[], None]) -> Iterator[None]:
    begin()
    try:
        yield
    finally:
        end()
