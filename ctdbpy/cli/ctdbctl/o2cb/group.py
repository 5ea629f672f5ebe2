# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl o2cb`: OCFS2's own cluster stack on this host. It replaces the stack's init script.

No daemon is needed: OCFS2 is usually mounted before it starts.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, Final, TypeVar

import click

from ctdbpy.cli.ctdbctl.framework.commands import group
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note
from ctdbpy.cli.ctdbctl.framework.tables import format_table
from ctdbpy.cli.ctdbctl.o2cb import questions
from ctdbpy.cli.ctdbctl.o2cb.questions import ask_all, parse_number
from ctdbpy.config.configuration import load
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.parsing.files import read_text
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.mounts import mounts_of_type
from ctdbpy.config.services import o2cb as files
from ctdbpy.config.services.o2cb import StackCluster, StackNode
from ctdbpy.diagnosis.checks.multipath import shared_disks
from ctdbpy.diagnosis.checks.o2cb import (
    devices,
    is_addable,
    kernel_notes,
    link_note,
    own_node,
    panic_notes,
    port_notes,
    threshold_notes,
)
from ctdbpy.errors import ClientError, ConfigError, HostError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.servers.storage.ocfs2 import o2cb as kernel
from ctdbpy.servers.storage.ocfs2.heartbeats import (
    HeartbeatStatus,
    NodeLiveness,
    active_regions,
    find_region,
    watch,
)

_F = TypeVar("_F", bound=Callable[..., Any])
_HOSTS: Final = Path("/etc/hosts")
_MODE: Final = 0o644

o2cb = group(
    "OCFS2's own cluster stack on this host: its settings, its nodes and their heartbeats.",
    sections={"Commands": ("configure", "status", "online", "offline")},
)


def _setting_option(
    flag: str, variable: str, parse: questions.Parser, metavar: str, text: str
) -> Callable[[_F], _F]:
    """An option for a variable of the settings file. It is validated by the parser of its prompt."""

    def check(_context: click.Context, _param: click.Parameter, value: str | None) -> str | None:
        try:
            return None if value is None else parse(value)
        except ConfigError as error:
            raise click.BadParameter(str(error)) from None

    return click.option(flag, variable.lower(), callback=check, metavar=metavar, help=text)


_THRESHOLD, _IDLE, _KEEPALIVE, _RECONNECT = files.NUMERIC_SETTINGS


@o2cb.command("configure")
@_setting_option("--boot", files.ENABLED, questions.parse_boot, "y|n", "Bring the cluster online at boot.")
@_setting_option("--stack", files.STACK, questions.parse_stack, "NAME", "The cluster stack: o2cb or pcmk.")
@_setting_option("--cluster", files.CLUSTER, questions.parse_cluster, "NAME", "The cluster, or 'none'.")
@_setting_option(
    "--threshold",
    _THRESHOLD.variable,
    parse_number(_THRESHOLD),
    "NUMBER",
    "The heartbeat dead threshold: a host resets itself after (NUMBER - 1) * 2 s without its disk.",
)
@_setting_option("--idle-timeout", _IDLE.variable, parse_number(_IDLE), "MS", _IDLE.meaning)
@_setting_option("--keepalive-delay", _KEEPALIVE.variable, parse_number(_KEEPALIVE), "MS", _KEEPALIVE.meaning)
@_setting_option("--reconnect-delay", _RECONNECT.variable, parse_number(_RECONNECT), "MS", _RECONNECT.meaning)
@click.option(
    "--node",
    "nodes",
    multiple=True,
    metavar="NAME=ADDRESS[:PORT]",
    help="A node of the cluster, by its host name. Give this for every node, in the order of their numbers.",
)
@click.pass_obj
def configure(session: Session, /, nodes: tuple[str, ...], **options: str | None) -> None:
    """Ask for the settings of OCFS2's cluster stack, and write them.

    With an option, nothing is asked, and all other settings stay. If /etc/ocfs2/cluster.conf does not know
    the cluster, its nodes are those of --node, or of this cluster's configuration. Both files have to be the
    same on all nodes.
    """
    path = files.settings_file()
    settings = files.read_settings(path)
    disks = shared_disks()
    chosen = {name.upper(): value for name, value in options.items() if value is not None}
    if chosen or nodes:
        new = settings | chosen
    else:
        click.echo(
            "Settings of OCFS2's cluster stack on this host. An empty answer keeps the value in brackets.\n",
            err=session.as_json,
        )
        new = ask_all(settings, lambda current: threshold_notes(current, disks), to_stderr=session.as_json)
    if errors := "; ".join(files.setting_errors(new)):
        raise ConfigError(f"cannot write '{path}', nothing was changed: {errors}")
    clusters = _with_nodes(
        files.read_clusters(), new[files.CLUSTER], [_parse_node(*each) for each in enumerate(nodes)]
    )
    _write(path, files.format_settings(read_text(path, any_bytes=True) or "", new))
    notes = []
    if clusters is not None:
        _write(files.CLUSTER_CONF, files.format_clusters(clusters))
        notes.append(f"{files.CLUSTER_CONF} is new: it has to be the same on all nodes")
    known = {each.name: each for each in clusters or files.read_clusters()}
    notes += _advice(new, known.get(new[files.CLUSTER]))
    notes += threshold_notes(files.effective_value(new, _THRESHOLD), disks)
    for note in () if session.as_json else notes:
        print_note(f"note: {note}")
    answer = {"file": str(path), "settings": new, "notes": notes}
    session.show(answer, lambda _answer: "Writing O2CB configuration: OK\n")


def _write(path: Path, text: str) -> None:
    try:
        path.parent.mkdir(exist_ok=True)
        replace_file(path, text.encode(errors="surrogateescape"), _MODE)
    except OSError as error:
        raise ConfigError(f"cannot write '{path}': {error.strerror}") from error


def _advice(settings: files.Settings, cluster: StackCluster | None) -> Iterable[str]:
    if settings[files.STACK] != files.OWN_STACK:
        yield f"the stack '{settings[files.STACK]}' has its nodes from its own cluster manager"
        return
    if cluster is None:
        if settings[files.CLUSTER]:
            yield (
                f"{files.CLUSTER_CONF} does not define cluster '{settings[files.CLUSTER]}': give its nodes "
                "with 'ctdbctl o2cb configure --node NAME=ADDRESS', once for each"
            )
        return
    if own_node(cluster) is None:
        yield f"no node of cluster '{cluster.name}' has the name of this host, so it cannot mount OCFS2"
    yield from filter(None, [link_note(len(cluster.nodes))])
    yield from panic_notes()
    try:
        yield from port_notes(cluster)
    except HostError as error:
        yield str(error)


# -- the nodes ----------------------------------------------------------------------------------------


def _parse_node(number: int, text: str) -> StackNode:
    name, equals, endpoint = text.partition("=")
    address, colon, port = endpoint.partition(":") if endpoint.count(":") == 1 else (endpoint, "", "")
    if not name or not equals or (colon and not port.isdecimal()):
        raise click.BadParameter(f"'{text}' is not NAME=ADDRESS or NAME=ADDRESS:PORT")
    if problem := files.address_problem(address):
        raise click.BadParameter(problem)
    return StackNode(number, name, address, int(port) if colon else files.PORT_DEFAULT)


def _with_nodes(
    clusters: tuple[StackCluster, ...], name: str, nodes: list[StackNode]
) -> tuple[StackCluster, ...] | None:
    """The clusters with these nodes in one of them. None if the file stays as it is."""
    known = next((each for each in clusters if each.name == name), None)
    if nodes and not name:
        raise ClientError("cannot write nodes of a cluster without a name: give --cluster NAME, too")
    nodes = nodes or ([] if known or not name else _ctdb_nodes())
    if not nodes or (known is not None and list(known.nodes) == nodes):
        return None
    new = StackCluster(name, tuple(nodes), *((known.mode, known.regions) if known else ()))
    if errors := [error.partition(": ")[2] for error in files.cluster_errors(new)]:
        raise ClientError(f"cannot write {files.CLUSTER_CONF}: {errors[0]}")
    return (*(each for each in clusters if each.name != name), new)


def _ctdb_nodes() -> list[StackNode]:
    """The nodes of the daemon's cluster, if all their host names are known."""
    try:
        nodes = load(Paths.from_environment(os.environ)).nodes
    except ConfigError:
        return []
    names = _host_names()
    found = []
    for node in nodes:
        name = node.name or (
            os.uname().nodename if is_local_address(node.address) else names.get(node.address, "")
        )
        if not node.deleted and (not name or files.address_problem(node.address)):
            return []
        if not node.deleted:
            found.append(StackNode(node.pnn, name.partition(".")[0], node.address))
    return found


def _host_names() -> dict[str, str]:
    """The first name of each address in /etc/hosts."""
    try:
        lines = [line.partition("#")[0].split() for line in _HOSTS.read_text(errors="replace").splitlines()]
    except OSError:
        return {}
    return {words[0]: words[1] for words in reversed(lines) if len(words) > 1}


# -- online and offline -------------------------------------------------------------------------------


@o2cb.command("online")
@click.argument("cluster", required=False)
@click.pass_obj
def online(session: Session, cluster: str | None) -> None:
    """Bring the cluster online, so that its file systems can be mounted. Default: that of the settings.

    If it is online already, this adds the nodes that are new in /etc/ocfs2/cluster.conf.
    """
    settings = files.read_settings(files.settings_file())
    stack = settings[files.STACK]
    if stack != files.OWN_STACK:
        kernel.load(stack)
        session.done(f"the kernel is ready for the stack '{stack}': its cluster manager does the rest")
        return
    found = _find_cluster(cluster or settings[files.CLUSTER])
    if kernel.is_online(found.name):
        _extend(session, found)
        return
    if own_node(found) is None:
        names = ", ".join(node.name for node in found.nodes)
        raise ClientError(
            f"cannot bring cluster '{found.name}' online: its nodes are {names}, and this host is "
            f"'{os.uname().nodename}'; put its name into {files.CLUSTER_CONF}"
        )
    kernel.load(stack)
    attributes = {
        each.attribute: files.effective_value(settings, each)
        for each in files.NUMERIC_SETTINGS
        if settings[each.variable]
    }
    kernel.start(found.name, attributes, is_global=found.mode == files.GLOBAL)
    session.done(f"cluster '{found.name}' is online", cluster=found.name)


def _extend(session: Session, cluster: StackCluster) -> None:
    """Give the kernel what is new in the file of a cluster that is online. Nothing is removed or changed."""
    if errors := [f"{files.CLUSTER_CONF}:{error}" for error in files.cluster_errors(cluster)]:
        raise ClientError(f"cluster '{cluster.name}' is online, but no node can be added: {errors[0]}")
    registered = kernel.nodes(cluster.name)
    added = [node for node in cluster.nodes if is_addable(node, registered)]
    for node in added:
        kernel.add_node(cluster.name, node)
    if cluster.mode == files.GLOBAL:
        kernel.start_heartbeats(cluster.name)
    notes = list(kernel_notes(cluster.nodes, kernel.nodes(cluster.name)))
    for note in () if session.as_json else notes:
        print_note(f"warning: {note}")
    names = [node.name for node in added]
    state = f"is online, and now has {', '.join(names)}" if added else "is online already"
    session.done(f"cluster '{cluster.name}' {state}", cluster=cluster.name, added=names, notes=notes)


@o2cb.command("offline")
@click.argument("cluster", required=False)
@click.pass_obj
def offline(session: Session, cluster: str | None) -> None:
    """Take the cluster offline. Its file systems must not be mounted on this host."""
    name = cluster or _default_cluster(files.read_settings(files.settings_file()))
    if not kernel.is_online(name):
        session.done(f"cluster '{name}' is not online", cluster=name)
        return
    if mounted := mounts_of_type("ocfs2"):
        raise ClientError(f"cannot take cluster '{name}' offline: unmount {mounted[0].mount_point} first")
    is_global = kernel.attributes(name, ["heartbeat/mode"])["heartbeat/mode"] == files.GLOBAL
    kernel.stop(name, is_global=is_global)
    session.done(f"cluster '{name}' is offline", cluster=name)


def _default_cluster(settings: files.Settings) -> str:
    """The cluster that is online, or else the one of the settings. Raises ClientError if there is none."""
    name = next(iter(kernel.online_clusters()), "") or settings[files.CLUSTER]
    if not name:
        raise ClientError("cannot tell which cluster is meant: name one, or run 'ctdbctl o2cb configure'")
    return name


def _find_cluster(name: str) -> StackCluster:
    known = {each.name: each for each in files.read_clusters()}
    if name not in known:
        what = f"cluster '{name}' online" if name else "a cluster online without its name"
        raise ClientError(
            f"cannot bring {what}: {files.CLUSTER_CONF} has {', '.join(known) or 'none'}; "
            "'ctdbctl o2cb configure' writes it"
        )
    return known[name]


# -- status -------------------------------------------------------------------------------------------


@o2cb.command("status")
@click.argument("cluster", required=False)
@click.option("--device", "chosen", multiple=True, metavar="DEVICE", help="Read the heartbeats on this disk.")
@click.pass_obj
def status(session: Session, cluster: str | None, chosen: tuple[str, ...]) -> int:
    """Show whether the cluster is online here, and which of its nodes are alive.

    A node is alive if it writes heartbeats to the disk of an OCFS2 file system. This host reads them itself,
    also while its cluster is offline. That takes up to 5 s. The exit code is 1 if the cluster is offline.
    While it is online, the nodes are those that the kernel has, and a note names each difference to the file.
    """
    settings = files.read_settings(files.settings_file())
    name = cluster or _default_cluster(settings)
    is_online = kernel.is_online(name)
    current = kernel.attributes(
        name, ["heartbeat/mode", *(each.attribute for each in files.NUMERIC_SETTINGS)]
    )
    configured = next((each.nodes for each in files.read_clusters() if each.name == name), ())
    nodes = kernel.nodes(name) if is_online else configured
    heartbeats, disks = _read_heartbeats(name, chosen)
    answer = {
        "cluster": name,
        "online": is_online,
        "on_boot": settings[files.ENABLED] == "true",
        "stack": settings[files.STACK],
        "heartbeat_mode": current["heartbeat/mode"] or None,
        **{
            each.title.removesuffix(" in ms").replace(" ", "_"): int(
                current[each.attribute] or files.effective_value(settings, each)
            )
            for each in files.NUMERIC_SETTINGS
        },
        "disks": disks,
        "nodes": [_row(node, heartbeats.get(node.number)) for node in nodes],
        "notes": list(kernel_notes(configured, nodes)),
    }
    session.show(answer, _format_status)
    return 0 if is_online else 1


def _read_heartbeats(
    cluster: str, chosen: Iterable[str]
) -> tuple[dict[int, HeartbeatStatus], list[dict[str, Any]]]:
    """The state of each node, by its number, and the disks that were read."""
    active = {} if chosen else {region.device: region for region in active_regions(cluster)}
    heartbeats: dict[int, HeartbeatStatus] = {}
    disks: list[dict[str, Any]] = []
    for device in active or chosen or devices():
        try:
            found = watch(active[device] if device in active else find_region(device))
        except HostError as error:
            disks.append({"disk": device, "error": str(error)})
            continue
        disks.append({"disk": device, "error": None})
        for number, heartbeat in found.items():
            # A node need not have mounted all file systems.
            if number not in heartbeats or _liveness_rank(heartbeat) > _liveness_rank(heartbeats[number]):
                heartbeats[number] = heartbeat
    return heartbeats, disks


def _liveness_rank(heartbeat: HeartbeatStatus) -> tuple[bool, int]:
    return heartbeat.liveness is NodeLiveness.ALIVE, heartbeat.beat.written_at_s


def _row(node: StackNode, heartbeat: HeartbeatStatus | None) -> dict[str, Any]:
    return {
        "number": node.number,
        "name": node.name,
        "address": node.address,
        "state": heartbeat.liveness.value if heartbeat is not None else None,
        "last_heartbeat": heartbeat.beat.written_at_s if heartbeat is not None else None,
        "dead_after_s": heartbeat.beat.dead_timeout_ms // 1000 if heartbeat is not None else None,
    }


def _format_status(answer: Mapping[str, Any]) -> str:
    state = "online" if answer["online"] else "offline"
    boot = "" if answer["on_boot"] else ", and stays so after a restart" * (not answer["online"])
    lines = [f"cluster '{answer['cluster']}' is {state} on this host{boot}"]
    threshold = answer["heartbeat_dead_threshold"]
    limit_s = files.timeout_for(threshold)
    lines.append(
        f"it resets itself after {limit_s} s without its disk (heartbeat dead threshold {threshold})"
    )
    lines += answer["notes"]
    lines += [each["error"] for each in answer["disks"] if each["error"]]
    if not answer["disks"]:
        lines.append(
            "no OCFS2 file system is known here: name its disk with --device to see which nodes live"
        )
    rows = [
        {
            "node": f"{node['number']} {node['name']}",
            "address": node["address"],
            "state": node["state"] or "never seen",
            "last heartbeat": _format_time(node["last_heartbeat"]),
        }
        for node in answer["nodes"]
    ]
    return "\n".join(lines) + "\n" + format_table(rows)


def _format_time(written_at_s: int | None) -> str:
    return "" if written_at_s is None else time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(written_at_s))
