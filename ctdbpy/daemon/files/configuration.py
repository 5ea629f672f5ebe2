# SPDX-License-Identifier: GPL-3.0-or-later
"""The administrator's configuration files while the daemon runs: reads, checks and replaces them.

These functions wait for disks and programs. Call them in threads, never on the loop.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from ctdbpy.config.configuration import (
    Configuration,
    host_problems,
    host_warnings,
    place_of_setting,
)
from ctdbpy.config.facts import FILES, facts_of, facts_text
from ctdbpy.config.legacy.home_nodes import load_home_nodes
from ctdbpy.config.legacy.script_options import script_options_text
from ctdbpy.config.legacy.upstream_files import private_problems
from ctdbpy.config.parse_subprocess import load_given, load_kept
from ctdbpy.config.parsing import values as configured
from ctdbpy.config.parsing.files import FILE_BYTES_MAX, check_link
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.cluster_file import ScriptOption
from ctdbpy.config.schema.fence_devices import Levels
from ctdbpy.config.schema.nodes import NodeAddress, load_nodes
from ctdbpy.config.schema.public_addresses import PublicAddress, load_public_addresses
from ctdbpy.config.validation.plausibility import fixed_addresses, mistakes_of
from ctdbpy.config.validation.privileged_changes import needs_administrator
from ctdbpy.config.validation.secrets import file_mode, open_to_all
from ctdbpy.core import effects, inputs
from ctdbpy.core.quorum import Quorum
from ctdbpy.daemon.files.known_addresses import KnownAddresses
from ctdbpy.daemon.files.rollback_file import PreviousFile
from ctdbpy.errors import ConfigError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.host.ip.addresses import primary_name
from ctdbpy.wire.extensions import (
    CONFIGURATION_TEXT_MAX,
    GIVEN_FILE,
    NEEDS_ADMINISTRATOR,
    ConfigurationAction,
    ConfigurationReport,
    TrialStep,
)
from ctdbpy.wire.link_security import LinkSecurity, LinkStates

ScriptOptions = Mapping[str, Mapping[str, str]]

_MODE: Final = 0o644
#: A report has at most this many lines of problems, and as many notes.
LINES_MAX: Final = 500
#: Suffix of the copy that is kept when a cluster file is replaced.
OLD_SUFFIX: Final = ".old"


class ConfigurationFiles:
    """The files of one node.

    paths: as they are before settings are applied. running: the configuration that the daemon was started
    with.
    """

    def __init__(
        self,
        paths: Paths,
        running: Configuration,
        pnn: int,
        on_script_options: Callable[[ScriptOptions], None],
        on_link_security: Callable[[LinkSecurity], object],
        links: Callable[[], LinkStates],
    ) -> None:
        self._paths = paths
        self._running = running
        self._pnn = pnn
        self._on_script_options = on_script_options
        self._on_link_security = on_link_security
        self._links = links
        self._nodes = running.nodes
        self._addresses = KnownAddresses(running, pnn)
        #: Each `inspect` runs in its own thread, but only one at a time may store a file.
        self._storing = threading.Lock()
        self._known: tuple[tuple[int, ...], Configuration] | None = None
        #: The cluster file that was used last. An administrator may have edited the one on disk since.
        self._used = running.cluster
        #: While a change is unconfirmed: the file to roll back to.
        self._previous: PreviousFile | None = None

    def nodes(self, *, is_reload: bool) -> tuple[tuple[inputs.NodeAddress, ...], Quorum]:
        """Return the nodes that the files list now, and the quorum for that number. Raises ConfigError.

        is_reload: The node will use them, so the next rollback returns to this file.
        """
        found = self._cluster()
        if is_reload:
            self._used = None if found is None else found.cluster
        self._nodes = load_nodes(self._running.paths.nodes) if found is None else found.nodes
        settings = self._running.settings if found is None else found.settings
        quorum = settings.quorum_for(
            sum(not node.deleted for node in self._nodes), sum(node.is_remote for node in self._nodes)
        )
        return core_nodes(self._nodes), Quorum(quorum.value)

    def fences(self) -> dict[int, Levels]:
        """Return the fence devices of each node from the files as they are now. Raises ConfigError."""
        found = self._cluster()
        return dict(self._running.fences if found is None else found.fences)

    def public_addresses(self) -> tuple[inputs.PublicAddress, ...]:
        """Return this node's public addresses from the files as they are now. Raises ConfigError."""
        found = self._cluster()
        self._used = None if found is None else found.cluster
        path = self._paths.public_addresses
        addresses = load_public_addresses(path) if found is None else found.public_addresses
        if found is None and (problems := private_problems(self._nodes, addresses, path)):
            raise ConfigError("\n".join(problems))
        self._addresses.add(addresses)
        return core_public(addresses)

    def home_nodes(self) -> tuple[tuple[str, int], ...]:
        """Return the home node of each public address from the files as they are now. Raises ConfigError."""
        found = self._cluster()
        return tuple(load_home_nodes(self._paths.home_nodes).items()) if found is None else found.home_nodes

    def node_names(self) -> tuple[tuple[int, str], ...]:
        """Return the nodes' numbers and names from the cluster file that was stored last."""
        file = self._running.cluster
        return () if file is None else tuple((node.number, node.name) for node in file.nodes)

    def _cluster(self) -> Configuration | None:
        """Return the configuration in the cluster file, or None if there is no such file.

        Each takeover run asks for this, and parsing YAML is slow. So the file is read again only when it has
        changed.
        """
        try:
            status = self._paths.cluster.stat()
        except FileNotFoundError:
            check_link(self._paths.cluster)
            return None
        except OSError as error:
            raise ConfigError(f"cannot read '{self._paths.cluster}': {error.strerror}") from error
        version = (status.st_ino, status.st_mtime_ns, status.st_ctime_ns, status.st_size)
        if self._known is None or self._known[0] != version:
            self._known = (version, load_kept(self._paths, self._pnn))
        return self._known[1]

    def look(self, look: effects.LookAtConfiguration) -> ConfigurationReport:
        """Report how the node would run with its files or with the given text. Store the text if asked."""
        now = replace(
            self._running,
            nodes=tuple(
                NodeAddress(each.pnn, each.address, each.deleted, site=each.site, is_remote=each.is_remote)
                for each in look.nodes
            ),
            public_addresses=tuple(
                PublicAddress(each.address, each.prefix, each.interfaces) for each in look.public_addresses
            ),
            tunables=look.tunables,
            settings=replace(self._running.settings, log_level=look.log_level),
            home_nodes=self._homes_used(),
            quorum=configured.Quorum(look.quorum.value),
        )
        report = ConfigurationReport(
            wall_us=0,
            source=str(self._paths.cluster if self._running.cluster is not None else self._paths.etc),
            running=_fitting(facts_text(facts_of(now))),
        )
        try:
            found = self._found(look)
            problems = [
                *host_problems(found),
                *self._other_cluster(found, look.nodes),
                *self._cut_off(found),
            ]
            # These errors would not prevent a start, so the report still shows how the node would run.
            mistakes = [
                *mistakes_of(found),
                *fixed_addresses(found, {each.address for each in look.public_addresses}),
            ]
            if not problems and not mistakes and look.action is ConfigurationAction.STORE:
                with self._storing:
                    problems += self._objections(look, found)
                    if not problems:
                        self._store(look.text, found)
                        self._use(found)
        except (ConfigError, OSError) as error:
            return replace(report, problems=_lines(str(error).split("\n")), wall_us=_wall_us())
        notes = [*found.warnings, *host_warnings(found), *self._read_by_all(), *self._unheard(look)]
        return replace(
            report,
            found="" if problems else _fitting(facts_text(facts_of(found))),
            problems=_lines([*problems, *mistakes]),
            notes=_lines(notes),
            # Taken last: tools compare it with other nodes' clocks, and the checks may take long.
            wall_us=_wall_us(),
        )

    def take_step(self, look_id: int, step: TrialStep) -> inputs.ConfigurationSeen:
        """Execute a step of commit-confirm: begin a change, confirm it, or roll it back."""
        is_restored, problems = False, ""
        with self._storing:
            previous, self._previous = self._previous, None
            try:
                if step is TrialStep.BEGIN:
                    self._previous = PreviousFile(self._paths.cluster, self._used.text if self._used else "")
                elif previous is not None and step is TrialStep.CONFIRM:
                    previous.discard()
                elif previous is not None and (is_restored := previous.restore()):
                    self._use(load_kept(self._paths, self._pnn))
            except (ConfigError, OSError) as error:
                problems = _lines([f"cannot confirm or roll back '{self._paths.cluster}': {error}"])
        report = ConfigurationReport(_wall_us(), problems=problems).pack()
        if not is_restored:
            return inputs.ConfigurationSeen(look_id, report)
        return inputs.ConfigurationSeen(look_id, report, self.node_names(), tuple(mistakes_of(self._running)))

    def _objections(self, look: effects.LookAtConfiguration, found: Configuration) -> list[str]:
        """Return the reasons why a valid file may not replace the current one."""
        try:
            kept = facts_of(load_kept(self._paths, self._pnn))
        except ConfigError:
            # Any node may replace a broken file, but it may not change which programs run as root.
            kept = facts_of(self._running)
        else:
            if look.replaces not in ("", kept[FILES]):
                return ["another file has been kept here meanwhile; look at the present one, and apply again"]
        if look.is_trusted:
            return []
        if self._links().has_key:
            why = "node links have to be secure for that, and the one with the node that asks is plain"
            names = ["the configuration"]
        else:
            why = "these settings decide which programs run as root, and node links are not authenticated"
            names = needs_administrator(kept, facts_of(found))
        if not names:
            return []
        how = "run 'ctdbctl config apply --this-node FILE' here"
        return [f"{NEEDS_ADMINISTRATOR} {', '.join(names)}: {why}; {how}"]

    def _read_by_all(self) -> list[str]:
        text = open_to_all(self._running, self._paths.cluster)
        return [text] if text else []

    def _unheard(self, look: effects.LookAtConfiguration) -> list[str]:
        addresses = {node.pnn: node.address for node in look.nodes}
        return [
            f"no heartbeats arrive from node {pnn} ({addresses[pnn]}), so its failure is noticed late: "
            f"UDP port {self._running.port} is blocked between the nodes, or its daemon is not ctdbpyd"
            for pnn in look.unheard
        ]

    def _homes_used(self) -> tuple[tuple[str, int], ...]:
        """Return the home nodes in the files. These are in effect, because each takeover run rereads them."""
        try:
            return self.home_nodes()
        except ConfigError:
            return ()

    def _found(self, look: effects.LookAtConfiguration) -> Configuration:
        if look.action is ConfigurationAction.READ:
            return load_kept(self._paths, self._pnn)
        try:
            data = look.text.encode()
        except UnicodeEncodeError:
            raise ConfigError("cannot use the cluster file: it is not UTF-8; save it as UTF-8") from None
        if len(data) > FILE_BYTES_MAX:
            raise ConfigError(f"cannot use the cluster file: it is larger than {FILE_BYTES_MAX} bytes")
        return load_given(look.text, GIVEN_FILE, self._paths, self._pnn)

    def _other_cluster(self, found: Configuration, nodes: Sequence[inputs.NodeAddress]) -> list[str]:
        """Return problems if the new list omits or readdresses an existing node, or deletes this one."""
        wanted = {node.pnn: node for node in found.nodes}
        source = found.cluster.source if found.cluster is not None else found.paths.nodes
        problems = []
        for node in nodes:
            new = wanted.get(node.pnn)
            if new is None:
                keep = (
                    f"'- {{number: {node.pnn}, deleted: true}}'"
                    if found.cluster is not None
                    else f"line {node.pnn + 1} of it, with a '#' before it,"
                )
                problems.append(
                    f"{source}:1: node {node.pnn} is missing; keep {keep} so that no new node gets its number"
                )
            elif not node.deleted and not new.deleted and new.address != node.address:
                where = next((each.line for each in found.nodes if each.address == node.address), new.line)
                problems.append(
                    f"{source}:{where}: node {node.pnn} runs at '{node.address}', not '{new.address}'; "
                    "a node keeps number and address: delete one and add another with a new number"
                )
        own = wanted.get(self._pnn)
        if own is not None and own.deleted:
            problems.append(f"{source}:{own.line}: this node, {self._pnn}, is deleted; shut it down first")
        return problems

    def _cut_off(self, found: Configuration) -> list[str]:
        """Return a problem if requiring TLS would break an unencrypted link."""
        states = self._links()
        if (
            found.settings.link_security is not LinkSecurity.REQUIRE
            or states.security is LinkSecurity.REQUIRE
        ):
            return []
        if not states.has_key:
            why = "this node has no cluster key; run 'ctdbctl cluster key make' and 'push' first"
        elif states.plain:
            nodes = ", ".join(map(str, sorted(states.plain)))
            why = f"the link with node {nodes} is plain and would end; give that node the cluster key first"
        else:
            return []
        return [f"{place_of_setting(found, 'link security')}: 'require' is not possible yet: {why}"]

    def _store(self, text: str, found: Configuration) -> None:
        """Replace the whole file, and keep a copy of the old one."""
        path = Path(os.path.realpath(self._paths.cluster))
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            mode = file_mode(found, path.stat().st_mode & 0o7777 if path.exists() else _MODE)
            if path.exists():
                replace_file(path.with_name(path.name + OLD_SUFFIX), path.read_bytes(), mode)
            if self._previous is not None:
                self._previous.save(text.encode(), mode)
            replace_file(path, text.encode(), mode)
        except OSError as error:
            raise ConfigError(f"cannot write '{path}': {error.strerror}") from error

    def _use(self, found: Configuration) -> None:
        """Apply what takes effect immediately: script options, node names and link security."""
        self._used = found.cluster
        security = found.settings.link_security
        settings = replace(self._running.settings, link_security=security)
        self._running = replace(
            self._running, settings=settings, script_options=found.script_options, cluster=found.cluster
        )
        self._on_link_security(security)
        self._on_script_options(script_options(found.script_options or ()))
        offer_script_options(self._paths, found)


def script_options(options: Iterable[ScriptOption]) -> dict[str, dict[str, str]]:
    """Return each script's variables, by the script's name."""
    by_script: dict[str, dict[str, str]] = {}
    for option in options:
        by_script.setdefault(option.script, {})[option.name] = option.value
    return by_script


def offer_script_options(paths: Paths, configuration: Configuration) -> None:
    """Write the script options to a file, for programs that the daemon does not start. Raises OSError."""
    if configuration.script_options is None:
        paths.cluster_options.unlink(missing_ok=True)
    else:
        text = script_options_text(configuration.script_options)
        replace_file(paths.cluster_options, text.encode(), _MODE)


def core_nodes(nodes: Iterable[NodeAddress]) -> tuple[inputs.NodeAddress, ...]:
    """Convert nodes to the core's type."""
    return tuple(
        inputs.NodeAddress(node.pnn, node.address, node.deleted, node.name, node.site, node.is_remote)
        for node in nodes
    )


def core_public(addresses: Iterable[PublicAddress]) -> tuple[inputs.PublicAddress, ...]:
    """Convert public addresses to the core's type, with each interface under the kernel's primary name."""
    return tuple(
        inputs.PublicAddress(
            each.address, each.prefix, tuple(dict.fromkeys(primary_name(name) for name in each.interfaces))
        )
        for each in addresses
    )


def _wall_us() -> int:
    return time.time_ns() // 1000


def _lines(texts: Sequence[str]) -> str:
    more = [f"and {len(texts) - LINES_MAX} more"] if len(texts) > LINES_MAX else []
    return _fitting("".join(f"{text}\n" for text in (*texts[:LINES_MAX], *more)))


def _fitting(text: str) -> str:
    """Cut a text to the size that a report may have, at the end of a line, and make it valid UTF-8."""
    data = text.encode(errors="backslashreplace").replace(b"\0", b"?")
    if len(data) > CONFIGURATION_TEXT_MAX:
        data = data[: data.rindex(b"\n", 0, CONFIGURATION_TEXT_MAX) + 1]
    return data.decode(errors="replace")
