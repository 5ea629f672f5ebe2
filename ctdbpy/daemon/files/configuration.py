# SPDX-License-Identifier: GPL-3.0-or-later
"""The administrator's configuration files while the daemon runs: reads, checks and replaces them.

These functions wait for disks and programs. Call them in threads, never on the loop.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from ctdbpy.config.configuration import Configuration, host_problems, host_warnings, setting_location
from ctdbpy.config.facts import FILES, facts_of, format_facts
from ctdbpy.config.legacy.home_nodes import load_home_nodes
from ctdbpy.config.legacy.script_options import format_script_options
from ctdbpy.config.legacy.upstream_files import private_address_conflicts
from ctdbpy.config.parse_subprocess import load_stored, load_text
from ctdbpy.config.parsing import values as configured
from ctdbpy.config.parsing.files import FILE_BYTES_MAX, check_symlink
from ctdbpy.config.parsing.notes import Ignored
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.cluster_file import ScriptOption
from ctdbpy.config.schema.fence_devices import FenceLevels
from ctdbpy.config.schema.nodes import ConfiguredNode, load_nodes
from ctdbpy.config.schema.public_addresses import ConfiguredAddress, load_public_addresses
from ctdbpy.config.validation.plausibility import configuration_errors, static_address_conflicts
from ctdbpy.config.validation.privileged_changes import needs_administrator
from ctdbpy.config.validation.secrets import file_mode, world_readable_warning
from ctdbpy.core import effects, inputs
from ctdbpy.core.quorum import Quorum
from ctdbpy.daemon.files.known_addresses import KnownAddresses
from ctdbpy.daemon.files.rollback_file import RollbackFile, read_if_exists
from ctdbpy.errors import ConfigError
from ctdbpy.host.files.atomic import replace_file, sync
from ctdbpy.host.ip.addresses import primary_name
from ctdbpy.wire import extensions
from ctdbpy.wire.extensions import ConfigurationOperation, ConfigurationReport, TrialStep
from ctdbpy.wire.link_security import LinkSecurity, LinkStates

ScriptOptions = Mapping[str, Mapping[str, str]]

_MODE: Final = 0o644
#: A report has at most this many lines of problems, and as many notes.
LINES_MAX: Final = 500
#: Suffix of the copy that is kept when a cluster file is replaced.
OLD_SUFFIX: Final = ".old"


@dataclass(eq=False, repr=False)
class ConfigurationFiles:
    """The files of one node.

    paths: as they are before settings are applied. running: the configuration that the daemon was started
    with.
    """

    paths: Paths
    running: Configuration
    pnn: int
    on_script_options: Callable[[ScriptOptions], None]
    on_link_security: Callable[[LinkSecurity], object]
    links: Callable[[], LinkStates]

    def __post_init__(self) -> None:
        self._nodes = self.running.nodes
        self._addresses = KnownAddresses(self.running, self.pnn)
        #: Each `inspect` runs in its own thread, but only one at a time may store a file.
        self._store_lock = threading.Lock()
        self._cache: tuple[tuple[int, ...], Configuration] | None = None
        #: The cluster file that was used last. An administrator may have edited the one on disk since.
        self._active_file = self.running.cluster
        #: While a change is unconfirmed: the file to roll back to.
        self._previous: RollbackFile | None = None

    def nodes(self, *, is_reload: bool) -> tuple[tuple[inputs.NodesFileEntry, ...], Quorum, str]:
        """Return the nodes that the files list now, their quorum, and the arbiter. Raises ConfigError.

        is_reload: The node will use them, so the next rollback returns to this file.
        """
        loaded = self._load_cluster_file()
        if is_reload:
            self._active_file = None if loaded is None else loaded.cluster
        self._nodes = load_nodes(self.running.paths.nodes) if loaded is None else loaded.nodes
        settings = self.running.settings if loaded is None else loaded.settings
        quorum = settings.quorum_for(
            sum(not node.deleted for node in self._nodes), sum(node.is_remote for node in self._nodes)
        )
        return to_core_nodes(self._nodes), Quorum(quorum.value), settings.arbiter or ""

    def second_paths(self) -> dict[int, tuple[str, str]]:
        """By pnn, both addresses of the other nodes at this site that have two. Reads no file."""
        file = self._active_file
        if file is None or (own := file.node(self.pnn)) is None:
            return {}
        peers = file.at_site(own.site) - {self.pnn}
        return {
            e.number: (e.address, e.second_address)
            for e in file.nodes
            if e.number in peers and e.second_address
        }

    def fences(self) -> dict[int, FenceLevels]:
        """Return the fence devices of each node from the files as they are now. Raises ConfigError."""
        loaded = self._load_cluster_file()
        return dict(self.running.fences if loaded is None else loaded.fences)

    def public_addresses(self) -> tuple[inputs.PublicAddressEntry, ...]:
        """Return this node's public addresses from the files as they are now. Raises ConfigError."""
        loaded = self._load_cluster_file()
        self._active_file = None if loaded is None else loaded.cluster
        path = self.paths.public_addresses
        addresses = load_public_addresses(path) if loaded is None else loaded.public_addresses
        if loaded is None and (problems := private_address_conflicts(self._nodes, addresses, path)):
            raise ConfigError("\n".join(problems))
        self._addresses.add(addresses)
        return to_core_addresses(addresses)

    def home_nodes(self) -> tuple[tuple[str, int], ...]:
        """Return the home node of each public address from the files as they are now. Raises ConfigError."""
        loaded = self._load_cluster_file()
        return tuple(load_home_nodes(self.paths.home_nodes).items()) if loaded is None else loaded.home_nodes

    @property
    def digest(self) -> str:
        """That of the cluster file that was read last, or "" without one."""
        return self._active_file.digest if self._active_file else ""

    def node_names(self) -> tuple[tuple[int, str], ...]:
        """Return the nodes' numbers and names from the cluster file that was stored last."""
        file = self.running.cluster
        return () if file is None else tuple((node.number, node.name) for node in file.nodes)

    def read_usable(self) -> bytes | None:
        """Return the content of the cluster file, None without one. Raises ConfigError if it is not valid."""
        loaded = self._load_cluster_file()
        return loaded.cluster.text.encode() if loaded is not None and loaded.cluster is not None else None

    def _load_cluster_file(self) -> Configuration | None:
        """Return the configuration in the cluster file, or None if there is no such file.

        Each takeover run asks for this, and parsing YAML is slow. So the file is read again only when it has
        changed.
        """
        try:
            status = self.paths.cluster.stat()
        except FileNotFoundError:
            check_symlink(self.paths.cluster)
            return None
        except OSError as error:
            raise ConfigError(f"cannot read '{self.paths.cluster}': {error.strerror}") from error
        version = (status.st_ino, status.st_mtime_ns, status.st_ctime_ns, status.st_size)
        if self._cache is None or self._cache[0] != version:
            self._cache = (version, load_stored(self.paths, self.pnn))
        return self._cache[1]

    def inspect(self, request: effects.InspectConfiguration) -> ConfigurationReport:
        """Report how the node would run with its files or with the given text. Store the text if asked."""
        if request.operation is ConfigurationOperation.LIST_HOSTS:
            return ConfigurationReport(_wall_us(), running=_truncate(format_facts(self._address_hosts())))
        effective = replace(
            self.running,
            nodes=tuple(
                ConfiguredNode(each.pnn, each.address, each.deleted, site=each.site, is_remote=each.is_remote)
                for each in request.nodes
            ),
            public_addresses=tuple(
                ConfiguredAddress(each.address, each.prefix, each.interfaces)
                for each in request.public_addresses
            ),
            tunables=request.tunables,
            settings=replace(
                self.running.settings, log_level=request.log_level, arbiter=request.arbiter or None
            ),
            home_nodes=self._active_home_nodes(),
            quorum=configured.QuorumSetting(request.quorum.value),
        )
        report = ConfigurationReport(
            wall_us=0,
            source=str(self.paths.cluster if self.running.cluster is not None else self.paths.etc),
            running=_truncate(format_facts(facts_of(effective))),
        )
        try:
            loaded = self._load_candidate(request)
            problems = [
                *host_problems(loaded),
                *self._node_list_problems(loaded, request.nodes),
                *self._link_security_problems(loaded),
            ]
            # These errors would not prevent a start, so the report still shows how the node would run.
            errors = [
                *configuration_errors(loaded),
                *static_address_conflicts(loaded, {each.address for each in request.public_addresses}),
            ]
            if not problems and not errors and request.operation is ConfigurationOperation.STORE:
                with self._store_lock:
                    problems += self._refusal_reasons(request, loaded)
                    if not problems:
                        self._store(request.text, loaded)
                        self._apply(loaded)
        except (ConfigError, OSError) as error:
            return replace(report, problems=_join_lines(str(error).split("\n")), wall_us=_wall_us())
        notes = [
            *loaded.warnings,
            *host_warnings(loaded),
            *self._permission_warnings(),
            *self._heartbeat_warnings(request),
        ]
        return replace(
            report,
            found="" if problems else _truncate(format_facts(facts_of(loaded))),
            problems=_join_lines([*problems, *errors]),
            notes=_join_lines(notes),
            ignored=_join_lines([each for each in notes if isinstance(each, Ignored)]),
            # Taken last: tools compare it with other nodes' clocks, and the checks may take long.
            wall_us=_wall_us(),
        )

    def apply_confirm_step(self, request_id: int, step: TrialStep) -> inputs.ConfigurationInspected:
        """Execute a step of commit-confirm: begin a change, confirm it, or roll it back."""
        is_restored, problems = False, ""
        with self._store_lock:
            previous, self._previous = self._previous, None
            try:
                if step is TrialStep.BEGIN:
                    self._previous = RollbackFile(
                        self.paths.cluster, self._active_file.text if self._active_file else ""
                    )
                elif previous is not None and step is TrialStep.CONFIRM:
                    previous.discard()
                elif previous is not None and (is_restored := previous.restore()):
                    self._apply(load_stored(self.paths, self.pnn))
            except (ConfigError, OSError) as error:
                problems = _join_lines([f"cannot confirm or roll back '{self.paths.cluster}': {error}"])
        report = ConfigurationReport(_wall_us(), problems=problems).pack()
        if not is_restored:
            return inputs.ConfigurationInspected(request_id, report, digest=self.digest)
        return inputs.ConfigurationInspected(
            request_id, report, self.node_names(), tuple(configuration_errors(self.running)), self.digest
        )

    def _address_hosts(self) -> dict[str, str]:
        """Return the numbers of the nodes for each address that names its nodes or a site. Reads no file."""
        addresses = self._active_file.addresses if self._active_file else ()
        return {each.address: " ".join(map(str, sorted(each.nodes))) for each in addresses if each.nodes}

    def _refusal_reasons(self, request: effects.InspectConfiguration, loaded: Configuration) -> list[str]:
        """Return the reasons why a valid file may not replace the current one."""
        try:
            stored = facts_of(load_stored(self.paths, self.pnn))
        except ConfigError:
            # Any node may replace a broken file, but it may not change which programs run as root.
            stored = facts_of(self.running)
        else:
            # If nodes share one file, the first node has stored the new one for all.
            is_stored = stored[FILES] == facts_of(loaded)[FILES]
            if request.replaces not in ("", stored[FILES]) and not is_stored:
                return ["another file has been kept here meanwhile; look at the present one, and apply again"]
        if request.is_trusted:
            return []
        if self.links().has_key:
            reason = "node links have to be secure for that, and the one with the node that asks is plain"
            names = ["the configuration"]
        else:
            reason = "these settings decide which programs run as root, and node links are not authenticated"
            names = needs_administrator(stored, facts_of(loaded))
        if not names:
            return []
        advice = "run 'ctdbctl config apply --this-node FILE' here"
        return [f"{extensions.NEEDS_ADMINISTRATOR} {', '.join(names)}: {reason}; {advice}"]

    def _permission_warnings(self) -> list[str]:
        text = world_readable_warning(self.running, self.paths.cluster)
        return [text] if text else []

    def _heartbeat_warnings(self, request: effects.InspectConfiguration) -> list[str]:
        addresses = {node.pnn: node.address for node in request.nodes}
        return [
            f"no heartbeats arrive from node {pnn} ({addresses[pnn]}), so its failure is noticed late: "
            f"UDP port {self.running.port} is blocked between the nodes, or its daemon is not ctdbpyd"
            for pnn in request.without_heartbeats
        ]

    def _active_home_nodes(self) -> tuple[tuple[str, int], ...]:
        """Return the home nodes in the files. These are in effect, because each takeover run rereads them."""
        try:
            return self.home_nodes()
        except ConfigError:
            return ()

    def _load_candidate(self, request: effects.InspectConfiguration) -> Configuration:
        if request.operation is ConfigurationOperation.READ:
            return load_stored(self.paths, self.pnn)
        try:
            data = request.text.encode()
        except UnicodeEncodeError:
            raise ConfigError("cannot use the cluster file: it is not UTF-8; save it as UTF-8") from None
        if len(data) > FILE_BYTES_MAX:
            raise ConfigError(f"cannot use the cluster file: it is larger than {FILE_BYTES_MAX} bytes")
        return load_text(request.text, extensions.GIVEN_FILE, self.paths, self.pnn)

    def _node_list_problems(self, loaded: Configuration, nodes: Sequence[inputs.NodesFileEntry]) -> list[str]:
        """Return problems if the new list omits or readdresses an existing node, or deletes this one."""
        new_nodes = {node.pnn: node for node in loaded.nodes}
        source = loaded.cluster.source if loaded.cluster is not None else loaded.paths.nodes
        problems = []
        for node in nodes:
            new = new_nodes.get(node.pnn)
            if new is None:
                keep = (
                    f"'- {{number: {node.pnn}, deleted: true}}'"
                    if loaded.cluster is not None
                    else f"line {node.pnn + 1} of it, with a '#' before it,"
                )
                problems.append(
                    f"{source}:1: node {node.pnn} is missing; keep {keep} so that no new node gets its number"
                )
            elif not node.deleted and not new.deleted and new.address != node.address:
                line = next((each.line for each in loaded.nodes if each.address == node.address), new.line)
                problems.append(
                    f"{source}:{line}: node {node.pnn} runs at '{node.address}', not '{new.address}'; "
                    "a node keeps number and address: delete one and add another with a new number"
                )
        own = new_nodes.get(self.pnn)
        if own is not None and own.deleted:
            problems.append(f"{source}:{own.line}: this node, {self.pnn}, is deleted; shut it down first")
        return problems

    def _link_security_problems(self, loaded: Configuration) -> list[str]:
        """Return a problem if requiring TLS would break an unencrypted link."""
        states = self.links()
        if (
            loaded.settings.link_security is not LinkSecurity.REQUIRE
            or states.security is LinkSecurity.REQUIRE
        ):
            return []
        if not states.has_key:
            reason = "this node has no cluster key; run 'ctdbctl cluster key make' and 'push' first"
        elif states.plain:
            nodes = ", ".join(map(str, sorted(states.plain)))
            reason = (
                f"the link with node {nodes} is plain and would end; give that node the cluster key first"
            )
        else:
            return []
        return [f"{setting_location(loaded, 'link security')}: 'require' is not possible yet: {reason}"]

    def _store(self, text: str, loaded: Configuration) -> None:
        """Replace the whole file, and keep a copy of the old one."""
        path = Path(os.path.realpath(self.paths.cluster))
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            mode = file_mode(loaded, path.stat().st_mode & 0o7777 if path.exists() else _MODE)
            old, new = read_if_exists(path), text.encode()
            if old is not None and old != new:
                replace_file(path.with_name(path.name + OLD_SUFFIX), old, mode)
            if self._previous is not None:
                self._previous.save(new, mode)
            if old == new:
                # Nodes that share the file are reading it now.
                path.chmod(mode)
                sync(path)
            else:
                replace_file(path, new, mode)
        except OSError as error:
            raise ConfigError(f"cannot write '{path}': {error.strerror}") from error

    def _apply(self, loaded: Configuration) -> None:
        """Apply what takes effect immediately: script options, node names and link security."""
        self._active_file = loaded.cluster
        security = loaded.settings.link_security
        settings = replace(self.running.settings, link_security=security)
        self.running = replace(
            self.running, settings=settings, script_options=loaded.script_options, cluster=loaded.cluster
        )
        self.on_link_security(security)
        self.on_script_options(script_options(loaded.script_options or ()))
        write_script_options(self.paths, loaded)


def script_options(options: Iterable[ScriptOption]) -> dict[str, dict[str, str]]:
    """Return each script's variables, by the script's name."""
    by_script: dict[str, dict[str, str]] = {}
    for option in options:
        by_script.setdefault(option.script, {})[option.name] = option.value
    return by_script


def write_script_options(paths: Paths, configuration: Configuration) -> None:
    """Write the script options to a file, for programs that the daemon does not start. Raises OSError."""
    if configuration.script_options is None:
        paths.cluster_options.unlink(missing_ok=True)
    else:
        text = format_script_options(configuration.script_options)
        replace_file(paths.cluster_options, text.encode(), _MODE)


def to_core_nodes(nodes: Iterable[ConfiguredNode]) -> tuple[inputs.NodesFileEntry, ...]:
    """Convert nodes to the core's type."""
    return tuple(
        inputs.NodesFileEntry(node.pnn, node.address, node.deleted, node.name, node.site, node.is_remote)
        for node in nodes
    )


def to_core_addresses(addresses: Iterable[ConfiguredAddress]) -> tuple[inputs.PublicAddressEntry, ...]:
    """Convert public addresses to the core's type, with each interface under the kernel's primary name."""
    return tuple(
        inputs.PublicAddressEntry(
            each.address, each.prefix, tuple(dict.fromkeys(primary_name(name) for name in each.interfaces))
        )
        for each in addresses
    )


def _wall_us() -> int:
    return time.time_ns() // 1000


def _join_lines(texts: Sequence[str]) -> str:
    more = [f"and {len(texts) - LINES_MAX} more"] if len(texts) > LINES_MAX else []
    return _truncate("".join(f"{text}\n" for text in (*texts[:LINES_MAX], *more)))


def _truncate(text: str) -> str:
    """Cut a text to the size that a report may have, at the end of a line, and make it valid UTF-8."""
    data = text.encode(errors="backslashreplace").replace(b"\0", b"?")
    if len(data) > extensions.CONFIGURATION_TEXT_MAX:
        data = data[: data.rindex(b"\n", 0, extensions.CONFIGURATION_TEXT_MAX) + 1]
    return data.decode(errors="replace")
