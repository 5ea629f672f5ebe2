# SPDX-License-Identifier: GPL-3.0-or-later
"""Changes a running cluster of Debian's ctdb over to ctdbpy, or leaves it with ctdb.

All nodes finish a step before any begins the next, so that the two daemons do not run at the same time.
"""

from __future__ import annotations

import os
import signal
import syslog
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from ctdbpy.admin.configuration.storage_driver import choose_driver
from ctdbpy.admin.migration import agent
from ctdbpy.admin.migration.programs import ctdb_table, run, served_addresses, succeeds
from ctdbpy.admin.migration.sessions import AgentSession, Step, receive, run_step
from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.config.schema.storage import NONE
from ctdbpy.errors import ClientError
from ctdbpy.wire.srvids import SRVID_DISABLE_TAKEOVER_RUNS

#: The agent's own timeouts are shorter, and give a better message.
_PREPARE_TIMEOUT_S: Final = 2000.0
_STEP_TIMEOUT_S: Final = 240.0
_ROLLBACK_TIMEOUT_S: Final = 180.0
_POLL_INTERVAL_S: Final = 1.0
_CLEANUP_TIMEOUT_S: Final = 10.0


class Migration:
    """One migration. Call the public methods in order, and always `close`. They raise ClientError."""

    def __init__(self, package: Path, progress: Callable[[str], None]) -> None:
        #: The agents' working directory, on each node.
        self.directory = Path(f"/var/lib/{agent.NAME}/{time.strftime('%Y%m%d-%H%M%S')}-{os.getpid()}")
        self._package = package.absolute()
        self._progress = progress
        self._sessions: list[AgentSession] = []
        self._is_interrupted = False
        self._storage_driver = ""
        syslog.openlog(agent.NAME)

    @property
    def nodes(self) -> list[str]:
        return [each.label for each in self._sessions]

    def connect(self) -> list[str]:
        """Start the agents. Returns the libraries that some node lacks."""
        with _refusal():
            self._check_package()
            if os.geteuid() != 0:
                raise ClientError("run this as root")
            if not succeeds("dpkg-query", "--control-show", "ctdb", "md5sums"):
                raise ClientError("Debian's package ctdb is not installed on this host")
            nodes = ctdb_table("status")
            _require_healthy()
            self._log(f"checking {len(nodes)} nodes")
            for node in nodes:
                self._sessions.append(AgentSession(node["Node"], node["IP"], self._package, self.directory))
            return sorted({name for names in self._run(agent.inspect, _PREPARE_TIMEOUT_S) for name in names})

    def install_libraries(self) -> None:
        with _refusal():
            self._log("installing libraries")
            self._run(agent.install_libraries, _PREPARE_TIMEOUT_S)

    def survey(self) -> list[str]:
        """Check each node's configuration. Returns what will behave differently."""
        with _refusal():
            reports = self._run(agent.survey)
            errors = self._merge([each["errors"] for each in reports])
            configured = {address for each in reports for address in each["addresses"]}
            if not errors and (missing := sorted(set(served_addresses()) - configured)):
                errors = [f"ctdbd serves {', '.join(missing)}, which no public_addresses file has; add it"]
            if errors:
                raise ClientError("\n".join(errors))
            return self._merge([each["differences"] for each in reports])

    def choose_storage_driver(self, wanted: str | None) -> list[str]:
        """Have `switch` set this driver, or by default one that works. Returns what is to be said of it."""
        with _refusal():
            reports = self._run(agent.probe_storage)
            obstacle = next((each["obstacle"] for each in reports if each["obstacle"]), "")
            if configured := next((each["configured"] for each in reports if each["configured"]), ""):
                if wanted not in (None, configured):
                    raise ClientError(f"the configuration has the storage driver '{configured}' already")
                return []
            if wanted is None:
                probes = {node: each["probe"] for node, each in zip(self.nodes, reports, strict=True)}
                choice = choose_driver(probes, obstacle)
                self._storage_driver = choice.setting
                return [choice.note] if choice.note else []
            if obstacle and wanted != NONE:
                raise ClientError(f"cannot set the storage driver: {obstacle}")
            self._storage_driver = "" if obstacle else wanted
            return [f"the storage driver is '{wanted}'"]

    def switch(self, verify_timeout_s: float) -> float:
        """Prepare, switch and verify; go back if that fails. Returns the seconds until all nodes served."""
        with _refusal():
            self._log("preparing the nodes; ctdbd still serves")
            self._run(agent.prepare, _PREPARE_TIMEOUT_S)
            _require_healthy()
        with self._deferred_signals():
            try:
                outage_s = self._switch(verify_timeout_s)
            except ClientError as error:
                self._log(f"going back to ctdb: {error}")
                raise ClientError(f"cannot migrate: {error}\n{self._roll_back()}") from error
            if errors := run_step(self._sessions, agent.commit, _STEP_TIMEOUT_S):
                text = (
                    "the cluster runs ctdbpy, but these nodes did not confirm that, and may go back to ctdb; "
                    f"if one does, stop ctdb there, install '{self.directory}/ctdbpy.deb' and start ctdbpyd"
                )
                raise ClientError("\n".join((text, *errors)))
        return outage_s

    def close(self) -> None:
        connected = [each for each in self._sessions if each.is_connected]
        for session in connected:
            session.disconnect()
        for session in connected:
            session.wait(_CLEANUP_TIMEOUT_S)

    def _check_package(self) -> None:
        if "/ctdbpy/admin/migration/agent.py\n" not in run("dpkg-deb", "--contents", str(self._package)):
            raise ClientError(f"'{self._package}' is not a package of ctdbpy that has this command")

    def _switch(self, verify_timeout_s: float) -> float:
        self._run(agent.arm)
        began_s = time.monotonic()
        self._log("stopping Samba: clients are cut off")
        self._run(agent.stop_samba)
        self._log("stopping ctdbd, and replacing the package")
        _delay_takeover_runs()
        self._run(agent.replace_package)
        if self._storage_driver:
            self._run(agent.set_storage_driver, argument=self._storage_driver)
        self._log("starting ctdbpyd")
        self._run(agent.start_ctdbpyd)
        self._log("waiting until all nodes are healthy, and all addresses served")
        deadline_s = time.monotonic() + verify_timeout_s
        try:
            self._retry(agent.resume_samba, deadline_s)
            self._retry(agent.verify_cluster, deadline_s, on_one=True)
        except ClientError:
            self._run(agent.verify_node)  # The node that is unhealthy knows why.
            raise
        outage_s = time.monotonic() - began_s
        self._log("verifying databases, Samba and the domain membership")
        self._retry(agent.verify_node, deadline_s)
        self._run(agent.flush)
        self._retry(agent.verify_cluster, deadline_s, on_one=True)
        return outage_s

    def _roll_back(self) -> str:
        """Take all nodes that answer back to ctdb. Returns the outcome as text."""
        self._is_interrupted = False
        deadline_s = time.monotonic() + _ROLLBACK_TIMEOUT_S
        for step in (agent.restore_package, agent.start_ctdbd, agent.resume_samba, agent.finish_rollback):
            run_step(self._sessions, step, _STEP_TIMEOUT_S)
            while step is agent.resume_samba and self._failed() and time.monotonic() < deadline_s:
                receive(self._sessions, _POLL_INTERVAL_S)
                run_step(self._sessions, step, _STEP_TIMEOUT_S)
            for session in self._failed():
                session.disconnect(session.error)
        if lost := [f"{each.label}: {each.error}" for each in self._sessions if not each.is_connected]:
            text = (
                f"{len(self._sessions) - len(lost)} of {len(self._sessions)} nodes run ctdb again. The "
                f"others go back by themselves, now or at boot; check 'journalctl -t {agent.NAME}' there"
            )
            return "\n".join((text, *lost))
        self._log("waiting until ctdbd is healthy")
        try:
            self._retry(agent.verify_cluster, deadline_s, on_one=True)
            self._retry(agent.verify_node, deadline_s)
        except ClientError as error:
            return f"all nodes run ctdb again, but do not serve as before yet: {error}"
        return "all nodes run ctdb again, and serve as before"

    def _failed(self) -> list[AgentSession]:
        return [each for each in self._sessions if each.is_connected and each.error]

    def _run(
        self, step: Step, timeout_s: float = _STEP_TIMEOUT_S, *, on_one: bool = False, argument: str = ""
    ) -> list[Any]:
        if self._is_interrupted:
            raise ClientError("interrupted")
        errors = [f"{each.label}: {each.error}" for each in self._sessions if not each.is_connected]
        if errors := errors or run_step(self._sessions, step, timeout_s, on_one=on_one, argument=argument):
            raise ClientError("\n".join(errors))
        return [each.result for each in self._sessions]

    def _retry(self, step: Step, deadline_s: float, *, on_one: bool = False) -> None:
        while True:
            try:
                self._run(step, on_one=on_one)
                return
            except ClientError:
                has_lost_node = not all(each.is_connected for each in self._sessions)
                if has_lost_node or self._is_interrupted or time.monotonic() > deadline_s:
                    raise
            receive(self._sessions, _POLL_INTERVAL_S)

    def _merge(self, texts_by_node: list[list[str]]) -> list[str]:
        """List each text once. Name its nodes, unless all have it."""
        nodes: dict[str, list[str]] = {}
        for label, texts in zip(self.nodes, texts_by_node, strict=True):
            for text in dict.fromkeys(texts):
                nodes.setdefault(text, []).append(label)
        return [text if each == self.nodes else f"{', '.join(each)}: {text}" for text, each in nodes.items()]

    def _log(self, text: str) -> None:
        syslog.syslog(text)
        with suppress(OSError):  # The terminal may be gone.
            self._progress(text)

    @contextmanager
    def _deferred_signals(self) -> Iterator[None]:
        """Go on without a terminal, which may use a public address. After Ctrl-C, go back in order."""

        def interrupt(_number: int, _frame: object) -> None:
            self._is_interrupted = True

        previous = {each: signal.signal(each, interrupt) for each in (signal.SIGINT, signal.SIGTERM)}
        previous |= {each: signal.signal(each, signal.SIG_IGN) for each in (signal.SIGHUP, signal.SIGTSTP)}
        try:
            yield
        except ClientError as error:
            syslog.syslog(syslog.LOG_ERR, str(error))
            raise
        finally:
            for number, handler in previous.items():
                signal.signal(number, handler)


def _delay_takeover_runs() -> None:
    """Make ctdbd's leader answer the shutdowns of all nodes with one takeover run. A failure only costs time.

    Otherwise it may answer its own request first, and exit. The other nodes then wait 10 s for their answer.
    Source: ctdb_shutdown_takeover() in Samba 4.22 and later.
    """
    with suppress(ClientError):
        socket = run("/usr/libexec/ctdb/ctdb-path", "socket", "ctdbd").strip()
        with Connection(socket, timeout_s=1.0) as connection:
            cluster = Cluster(connection, limit_s=1.0)
            cluster.hold_up(SRVID_DISABLE_TAKEOVER_RUNS, active(cluster.nodes()), 1)


def _require_healthy() -> None:
    if not succeeds("ctdb", "nodestatus", "all"):
        raise ClientError("not all nodes are OK; 'ctdb status' shows which")


@contextmanager
def _refusal() -> Iterator[None]:
    try:
        yield
    except ClientError as error:
        raise ClientError(f"cannot migrate, the cluster is unchanged: {error}") from error
