# SPDX-License-Identifier: GPL-3.0-or-later
"""The complete configuration of one node, with which the daemon starts."""

from __future__ import annotations

import socket
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from ctdbpy.conditions import codes
from ctdbpy.config.cluster_settings import (
    is_single_server,
    own_node,
    public_addresses_for,
    settings_for,
    tunables_for,
)
from ctdbpy.config.fences import (
    cluster_fence_problem,
    cluster_fences,
    command_fences,
    dlm_conflict,
    unusable_fencing,
    why_unusable,
)
from ctdbpy.config.legacy.upstream_files import UpstreamFiles
from ctdbpy.config.parsing.files import read_text
from ctdbpy.config.parsing.notes import Risky
from ctdbpy.config.parsing.values import QuorumSetting
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.cluster_file import ClusterFile, ClusterNode, ScriptOption
from ctdbpy.config.schema.cluster_lock import local_mount_of, lock_problem
from ctdbpy.config.schema.fence_devices import FenceLevels
from ctdbpy.config.schema.nodes import ConfiguredNode, node_port
from ctdbpy.config.schema.public_addresses import ConfiguredAddress, label_warnings
from ctdbpy.config.schema.settings import Settings, option_location
from ctdbpy.config.yaml.reader import read_cluster, read_cluster_leniently
from ctdbpy.errors import ConfigError
from ctdbpy.wire.tunables import Tunables


@dataclass(frozen=True, slots=True)
class Configuration:
    """Settings, nodes, public addresses and tunables of one node, and the paths they were read from.

    paths: Include the directories from the settings. port: TCP port of the node links. quorum: Never AUTO.
    warnings: To be logged once the log is open. cluster: The cluster file, None if upstream's files are used.
    fences: By node: the devices that can fence it.
    script_options: Those of the cluster file. None with upstream's files: event scripts read these directly.
    """

    settings: Settings
    nodes: tuple[ConfiguredNode, ...]
    public_addresses: tuple[ConfiguredAddress, ...]
    tunables: Tunables
    paths: Paths
    port: int
    quorum: QuorumSetting
    warnings: tuple[str, ...]
    script_options: tuple[ScriptOption, ...] | None = None
    home_nodes: tuple[tuple[str, int], ...] = ()
    fences: tuple[tuple[int, FenceLevels], ...] = ()
    cluster: ClusterFile | None = field(default=None, compare=False)

    @property
    def public_addresses_source(self) -> str:
        """The file that lists the public addresses, for messages."""
        return self.cluster.source if self.cluster is not None else str(self.paths.public_addresses)


def load(paths: Paths, *, number: int | None = None) -> Configuration:
    """Read the cluster file if it exists, else upstream's files.

    number: This host's number in the cluster file, if it is known.

    Invalid tunables in upstream's files are only warnings. Raises ConfigError that lists all other errors.
    """
    text = read_text(paths.cluster)
    if text is None:
        return load_files(paths)
    return load_cluster(text, str(paths.cluster), paths, number=number)


def load_cluster(text: str, source: str, paths: Paths, *, number: int | None = None) -> Configuration:
    """Use the text of a cluster file, for node `number` or, if that is None, for the node that this host is.

    Raises ConfigError.
    """
    file = read_cluster(text, source)
    node = _this_node(file, paths) if number is None else file.node(number)
    if node is None:
        line = next((each.line for each in file.nodes if each.number == number), 0)
        raise ConfigError(
            f"cannot use '{source}:{line}': it deletes node {number}, which is this one; shut it down first"
            if line
            else f"cannot use '{source}:1': it has no node {number}, which is this one; list it under 'nodes'"
        )
    return configure(file, node, paths)


def cluster_problems(text: str, source: str, paths: Paths) -> list[str]:
    """All errors in a cluster file as seen from this host, even if some of them hide others."""
    try:
        file, problems = read_cluster_leniently(text, source)
    except ConfigError as error:
        return str(error).split("\n")
    addresses: Iterable[ConfiguredAddress] = ()
    # If this host is not found among the nodes, check the settings as if it was the first one.
    node = file.nodes[0] if file.nodes else ClusterNode(0, "")
    try:
        if file.nodes:
            node = _this_node(file, paths)
        addresses = public_addresses_for(file, node.number)
    except ConfigError as error:
        problems += str(error).split("\n")
    try:
        settings_for(file, node, paths.etc)
    except ConfigError as error:
        problems += str(error).split("\n")
    return [*problems, *_interface_problems(addresses, source)]


def _this_node(file: ClusterFile, paths: Paths) -> ClusterNode:
    """A single server stays its cluster's node when the host gets another address."""
    return file.nodes[0] if is_single_server(file, paths) else own_node(file, paths.own_node)


def configure(file: ClusterFile, node: ClusterNode, paths: Paths) -> Configuration:
    """The configuration of one node of a cluster file. Raises ConfigError."""
    settings = settings_for(file, node, paths.etc)
    nodes = file.node_addresses()
    remote = sum(each.is_remote for each in nodes)
    quorum = settings.quorum_for(sum(not each.deleted for each in nodes), remote)
    if remote and quorum is QuorumSetting.NONE:
        raise ConfigError(
            f"cannot load the settings: {file.source}: with 'quorum: none' both sites would serve when the "
            "WAN link fails; remove it"
        )
    if problem := cluster_fence_problem(file, node, settings, quorum):
        raise ConfigError(f"cannot load the settings: {file.source}:{problem}")
    if problem := dlm_conflict(settings, cluster_fences(file, settings)):
        raise ConfigError(f"cannot load the settings: {file.source}: {problem}")
    addresses = public_addresses_for(file, node.number)
    return Configuration(
        settings=settings,
        nodes=nodes,
        public_addresses=addresses,
        tunables=tunables_for(file, node),
        paths=paths.with_settings(settings),
        port=node_port(settings.port),
        quorum=quorum,
        warnings=(
            *_unused_file_warnings(paths, file.source),
            *_optional_warnings(file),
            *label_warnings(addresses, file.source),
            *_split_brain_warnings(nodes, quorum),
            *_site_warnings(file, quorum, has_arbiter=bool(settings.arbiter)),
        ),
        script_options=file.services,
        home_nodes=tuple((each.address, each.home) for each in file.addresses if each.home is not None),
        fences=cluster_fences(file, settings),
        cluster=file,
    )


def load_cluster_nodes(paths: Paths) -> tuple[ConfiguredNode, ...]:
    """The nodes in the cluster file. This host need not be one of them. Raises ConfigError."""
    text = read_text(paths.cluster)
    if text is None:
        raise ConfigError(f"cannot read '{paths.cluster}': there is no such file")
    return read_cluster(text, str(paths.cluster)).node_addresses()


def load_files(paths: Paths) -> Configuration:
    """Read upstream's files. Raises ConfigError that lists all errors in all of them."""
    files = UpstreamFiles(paths)
    if files.errors:
        raise ConfigError("\n".join((*files.errors, *files.tunable_warnings)))
    settings, nodes = files.settings, files.nodes
    quorum = settings.quorum_for(sum(not node.deleted for node in nodes))
    if option := unusable_fencing(settings, nodes, quorum):
        where = option_location(paths.conf, "cluster", option)
        raise ConfigError(f"cannot load the settings: {where}: {why_unusable(option)}")
    if problem := dlm_conflict(settings, command_fences(settings, nodes)):
        raise ConfigError(f"cannot load the settings: {paths.conf}: {problem}")
    return Configuration(
        settings=settings,
        nodes=nodes,
        public_addresses=files.public_addresses,
        tunables=files.tunables,
        paths=files.paths,
        port=node_port(settings.port),
        quorum=quorum,
        warnings=(*files.warnings, *_split_brain_warnings(nodes, quorum)),
        home_nodes=tuple(files.homes.items()),
        fences=command_fences(settings, nodes),
    )


def host_problems_of_files(files: UpstreamFiles) -> Iterator[str]:
    """`host_problems` for the valid lines of upstream's files that have errors."""
    if problem := lock_problem(files.settings.lock or ""):
        option = "recovery lock" if files.settings.cluster_lock is None else "cluster lock"
        yield f"{option_location(files.paths.conf, 'cluster', option)}: {problem}"
    yield from _interface_problems(files.public_addresses, str(files.paths.public_addresses))


def host_problems(configuration: Configuration) -> tuple[str, ...]:
    """Errors that only this host can detect: an unusable cluster lock, and missing interfaces."""
    source = configuration.public_addresses_source
    return (*_lock_problems(configuration), *_interface_problems(configuration.public_addresses, source))


def host_warnings(configuration: Configuration) -> tuple[str, ...]:
    """Possible errors that only this host can detect: a lock file on a disk that other hosts cannot see."""
    lock = configuration.settings.lock or ""
    mount = local_mount_of(lock)
    if mount is None or sum(not node.deleted for node in configuration.nodes) < 2:
        return ()
    text = f"'{lock}' lies on a disk of this host ({mount}), where other nodes cannot see it"
    return (f"{_lock_location(configuration)}: {text}; mount the cluster file system, or name a file on it",)


def _lock_problems(configuration: Configuration) -> tuple[str, ...]:
    problem = lock_problem(configuration.settings.lock or "")
    return (f"{_lock_location(configuration)}: {problem}",) if problem else ()


def _lock_location(configuration: Configuration) -> str:
    is_new = configuration.cluster is not None or configuration.settings.cluster_lock is not None
    return setting_location(configuration, "cluster lock" if is_new else "recovery lock")


def setting_location(configuration: Configuration, option: str) -> str:
    """File, line and name of a setting of the section `cluster`, for messages."""
    if configuration.cluster is None:
        return option_location(configuration.paths.conf, "cluster", option)
    line = next((each.line for each in configuration.cluster.settings if each.option == option), 1)
    return f"{configuration.cluster.source}:{line}: {option}"


def _interface_problems(addresses: Iterable[ConfiguredAddress], source: str) -> tuple[str, ...]:
    known = {name for _index, name in socket.if_nameindex()}
    # An interface may also have alternative names (ip-link(8), altname).
    return tuple(
        f"{source}:{each.line}: there is no interface '{name}' for '{each.address}' on this host; "
        f"it has {', '.join(sorted(known))}{'; write a comma between two' if ';' in name else ''}"
        for each in addresses
        for name in each.interfaces
        if name not in known and not _is_interface(name)
    )


def _is_interface(name: str) -> bool:
    try:
        return socket.if_nametoindex(name) > 0
    except OSError:
        return False


def _unused_file_warnings(paths: Paths, source: str) -> Iterator[str]:
    """Warnings about upstream's files that have no effect, because there is a cluster file."""
    files = (paths.conf, Path(paths.nodes), paths.public_addresses, paths.home_nodes, paths.tunables)
    found = [str(path) for path in (*files, paths.own_conf) if path.exists()]
    is_used = source == str(paths.cluster)
    name = f"'{source}'" if is_used else "this cluster file"
    if found:
        reason = f"{name} is used;" if is_used else f"once {name} is applied,"
        yield f"{reason} these files are not read: {', '.join(found)}"
    if paths.script_options.exists():
        yield (
            f"'{paths.script_options}' overrides 'services' in {name}: "
            "import it with 'ctdbctl config import', then move it away"
        )


def _optional_warnings(file: ClusterFile) -> Iterator[str]:
    """These are no `Ignored`: `config check` has to pass on a node that is not upgraded yet."""
    for each in file.ignored:
        yield f"{file.source}:{each.line}: this release does not know the optional {each.keys[-1]!r}"


def _site_warnings(file: ClusterFile, quorum: QuorumSetting, *, has_arbiter: bool) -> Iterator[str]:
    """Warnings for multi-site clusters: risks if the WAN link fails, and addresses that change site."""
    main = file.at_site(file.effective_main_site)
    nodes = [node for node in file.nodes if not node.deleted]
    if not file.effective_main_site or len(main) == len(nodes):
        return
    spellings = {file.effective_main_site.lower(): file.effective_main_site}
    for node in nodes:
        if (first := spellings.setdefault(node.site.lower(), node.site)) != node.site:
            yield (
                f"{file.source}:{node.line}: '{node.site}' and '{first}' count as two sites, so {node.title} "
                "is remote; if they are one, spell them alike"
            )
    if quorum is QuorumSetting.MAJORITY and len(main) == 2 and not has_arbiter:
        yield (
            f"{file.source}: the main site '{file.effective_main_site}' stops if one of its two nodes fails, "
            "because remote nodes count for no majority; give it a third node, or let a 'cluster lock' decide"
        )
    for address in file.addresses:
        sites = {node.site for node in nodes if address.is_for(node.number)}
        if len(sites) > 1:
            yield (
                f"{file.source}:{address.line}: '{address.address}' can move between the sites "
                f"{', '.join(sorted(sites))}; if their networks differ, write 'site:' and the name of its own"
            )


def _split_brain_warnings(nodes: tuple[ConfiguredNode, ...], quorum: QuorumSetting) -> list[str]:
    if quorum is not QuorumSetting.NONE or sum(not node.deleted for node in nodes) < 2:
        return []
    return [Risky.of(codes.SPLIT_BRAIN_POSSIBLE())]
