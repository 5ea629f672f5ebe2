# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes a host a node of the running cluster: a new node, or the successor of one that is lost.

The host gets this node's configuration by ssh. All else it takes from the desired state when it starts. Each
step is idempotent, so repeating the command goes on after a failure.
"""

from __future__ import annotations

import socket
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from ctdbpy.admin.bootstrap import (
    first_peer,
    host_needs,
    host_steps,
    peer_comparison,
    second_addresses,
    setup,
)
from ctdbpy.admin.bootstrap.host_needs import HostNeeds
from ctdbpy.admin.bootstrap.host_steps import CopiedFile
from ctdbpy.admin.bootstrap.plan import HostReport, NewNode, missing_mounts
from ctdbpy.admin.configuration import arbiter, edits
from ctdbpy.admin.configuration.rollout import RolloutPlan
from ctdbpy.admin.nas import change
from ctdbpy.backup.collection import HostFile, collect_files
from ctdbpy.client.connection import Refused, TimeUp
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.client.quorum import profiles_of, quorum_of
from ctdbpy.config.configuration import load
from ctdbpy.config.fences import needs_own_devices
from ctdbpy.config.key_file import read_keys
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.cluster_file import ClusterFile, ClusterNode
from ctdbpy.config.schema.fence_devices import FenceLevels
from ctdbpy.config.schema.nodes import PORT_DEFAULT
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.daemon.files import own_address
from ctdbpy.diagnosis.checks.network import firewall_problems
from ctdbpy.errors import ClientError, HostError, InvalidArgument, NotFound
from ctdbpy.maintenance import drain, records
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import LOCK_FORWARDING, SAMBA, Service
from ctdbpy.nas.kinds.target.kind import why_not_grow
from ctdbpy.runtime import event_scripts
from ctdbpy.servers.nfs.locking import nlm_forwarding
from ctdbpy.servers.smb.setup import read_configuration as read_samba
from ctdbpy.servers.smb.smb_conf import SambaConfiguration
from ctdbpy.system.ssh import LOCAL
from ctdbpy.wire.cluster_keys import keys_text
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control

#: These belong to one host, or the node writes them itself when it finds the cluster in a domain.
_NOT_COPIED: Final = ("/var/", "/etc/krb5.", "/etc/nsswitch.conf")
#: The node may have to fetch large databases, and to contact a domain controller.
_HEALTH_TIMEOUT_S: Final = 180.0


@dataclass(frozen=True, slots=True)
class Choices:
    """What the administrator has asked for.

    copies: the host gets this node's smb.conf, NFS settings and event scripts.
    skip_unreachable: cluster.yaml changes although further nodes are off.
    fences: the devices that can switch the host off.
    """

    copies: bool = True
    skip_unreachable: bool = False
    site: str = ""
    new_arbiter: str = ""
    storage_driver: str = ""
    has_second_path: bool = True
    fences: FenceLevels = ()


@dataclass(slots=True)
class Enrolment:
    """A host that has passed all checks. plan: None if the cluster file has the node already.

    lost: the node in whose place it comes. That has the same number if it has the same address.
    own_file: this node is alone, and has to restart with this file first. Then there is no plan yet.
    """

    node: ClusterNode
    text: str
    plan: RolloutPlan | None = None
    lost: ClusterNode | None = None
    new_arbiter: str = ""
    own_file: ClusterFile | None = None
    files: list[CopiedFile] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


def prepare_new(cluster: Cluster, paths: Paths, new: NewNode, choices: Choices) -> Enrolment:
    """Check a host for a further node. Raises ClientError and ConfigError; nothing is changed."""
    file = present = edits.read_file(cluster)
    node = _node_at(file, new.address)
    if node and node.number in connected(cluster.nodes()) and _is_finished(node):
        raise InvalidArgument(f"cannot add {new.address}: it is {node.title} already")
    _require_public_targets(cluster, file, new)
    if address := _address_towards(file, new.address):
        file = own_address.with_address(file, address)
    _require_open_port(file, new, load(paths).port)
    own, ours, report = _look(cluster, file, new)
    if node and not report.is_unfinished:
        raise InvalidArgument(
            f"cannot add {new.address}: it is {node.title} already; see 'ctdbctl node replace'"
        )
    if node:
        return _checked(cluster, paths, _at_same_address(cluster, file, node, choices), choices)

    _require_fences(file, paths, new.address, choices)
    if choices.site in ("", file.effective_main_site):
        _require_both_voters(cluster, new)
    notes = []
    if len(file.nodes) == 1 and choices.site in ("", file.effective_main_site):
        growth = first_peer.Growth(file, load(paths).settings, new)
        growth.require_ready(has_arbiter=bool(choices.new_arbiter))
        growth.add_storage_driver(choices.storage_driver)
        if choices.has_second_path:
            growth.add_second_path((ours, report))
        file, own, notes = growth.file, growth.file.nodes[0], growth.notes
    elif choices.storage_driver:
        raise InvalidArgument(
            "cannot use --storage-driver: it is for a second node; see 'ctdbctl config set'"
        )
    is_name_free = all(each.name != report.name for each in file.nodes)
    name = new.name or (report.name if is_name_free else "")
    site = choices.site or file.effective_main_site
    node = ClusterNode(_next_number(file), new.address, name, fences=choices.fences, site=site)
    note = ""
    if choices.has_second_path:
        node, note = second_addresses.add_to_node(file, own, node, (ours, report), load(paths).port)
    text = edits.with_node(file, node)
    if choices.new_arbiter:
        grown = read_cluster(text, file.source)
        arbiter.check_host(choices.new_arbiter, grown)
        text = arbiter.with_arbiter(grown, choices.new_arbiter)
    enrolment = Enrolment(node, text, new_arbiter=choices.new_arbiter, warnings=notes)
    if file.text != present.text:
        enrolment.own_file = file
        enrolment.warnings.append(
            f"this node restarts with the address {own.address}, which disconnects its clients; "
            "that address must not change afterwards"
        )
    else:
        enrolment.plan = edits.plan(cluster, file, text, skip_unreachable=choices.skip_unreachable)
    enrolment.warnings += _left_to_do(file, node, note)
    if file.addresses and all(each.nodes is not None and each.site != node.site for each in file.addresses):
        enrolment.warnings.append(
            f"no public address names {node.title}: add it to their 'nodes' in cluster.yaml"
        )
    return _checked(cluster, paths, enrolment, choices)


def prepare_successor(cluster: Cluster, paths: Paths, pnn: int, address: str, choices: Choices) -> Enrolment:
    """Check the host that takes the place of a lost node. Raises as `prepare_new` does.

    address: the host's private address, or "" if it has that of the node.
    """
    file = edits.read_file(cluster)
    lost = _node_to_replace(file, pnn, address)
    is_moved = address not in ("", lost.address)
    if lost.number in connected(cluster.nodes()) and (is_moved or _is_finished(lost)):
        raise ClientError(f"cannot replace {lost.title}: it is connected; power its old host off first")
    if not is_moved:
        _look(cluster, file, NewNode(lost.address, lost.name))
        return _checked(cluster, paths, _at_same_address(cluster, file, lost, choices), choices)

    if other := _node_at(file, address):
        raise InvalidArgument(f"cannot replace {lost.title} by {address}: that is {other.title}")
    _require_fences(file, paths, address, choices)
    own, ours, report = _look(cluster, file, NewNode(address, lost.name))
    # A number keeps its address, so the old host can never pass for its successor. The fence devices would
    # power off the old host, and report success.
    node = replace(
        lost.with_second_address(""), number=_next_number(file), address=address, fences=choices.fences
    )
    node, note = second_addresses.add_to_node(file, own, node, (ours, report), load(paths).port)
    text = edits.with_successor(file, lost, node)
    plan = edits.plan(cluster, file, text, skip_unreachable=choices.skip_unreachable)
    enrolment = Enrolment(node, text, plan, lost, warnings=list(_left_to_do(file, node, note)))
    return _checked(cluster, paths, enrolment, choices)


def run(cluster: Cluster, paths: Paths, enrolment: Enrolment) -> None:
    """Write the host's files, start its daemon, and wait until it is healthy. Raises ClientError."""
    node, connection = enrolment.node, cluster.connection
    prefix = f"cannot set up {node.title}; after the repair repeat this command: "
    keys = keys_text(read_keys(paths.cluster_key))
    cluster.progress("the host has its files")
    setup.request_all(
        [node], prefix, host_steps.store, text=enrolment.text, keys=keys, files=enrolment.files, joins=True
    )
    file = read_cluster(enrolment.text, str(paths.cluster))
    if enrolment.new_arbiter:
        cluster.progress("the arbiter answers")
        arbiter.install(paths, enrolment.new_arbiter, file)
    if enrolment.lost and enrolment.lost.number not in connected(cluster.nodes()):
        _give_up(cluster, enrolment.lost.number)
    if enrolment.plan:
        edits.roll_out(cluster, enrolment.plan)
    cluster.progress("its daemon has started")
    setup.request_all([node], prefix, host_steps.start)
    try:
        cluster.until("it has joined", lambda: node.number in connected(cluster.nodes()) or None)
        drain.resume(connection, node.number, health_limit_s=_HEALTH_TIMEOUT_S)
    except (TimeUp, drain.NotHealthy) as error:
        raise ClientError(f"{prefix}{error}") from None
    setup.request_all([node], prefix, host_steps.finish)
    if enrolment.new_arbiter and len(file.at_site(file.effective_main_site)) == 2:
        arbiter.wait_ready(cluster, enrolment.new_arbiter)


def _at_same_address(cluster: Cluster, file: ClusterFile, lost: ClusterNode, choices: Choices) -> Enrolment:
    """The cluster file changes only if the host has other fence devices."""
    if choices.fences in ((), lost.fences):
        return Enrolment(lost, file.text, lost=lost)
    node = replace(lost, fences=choices.fences)
    text = edits.with_changed_node(file, lost, node)
    plan = edits.plan(cluster, file, text, skip_unreachable=choices.skip_unreachable, leaving=[lost.number])
    return Enrolment(node, text, plan, lost)


def _require_fences(file: ClusterFile, paths: Paths, address: str, choices: Choices) -> None:
    if not choices.fences and needs_own_devices(file, load(paths).settings):
        raise InvalidArgument(
            f"{_prefix(address)}the other nodes have fence devices, and would wait for ever if this one were "
            "lost; name its device with --fence"
        )


def _node_at(file: ClusterFile, address: str) -> ClusterNode | None:
    return next((each for each in file.nodes if each.address == address and not each.deleted), None)


def _next_number(file: ClusterFile) -> int:
    return max(each.number for each in file.nodes) + 1


def _node_to_replace(file: ClusterFile, pnn: int, address: str) -> ClusterNode:
    """The node with this number. If an interrupted run has deleted it, its unfinished successor."""
    if node := file.node(pnn):
        return node
    if all(each.number != pnn for each in file.nodes):
        raise NotFound(f"cannot replace node {pnn}: there is no such node")
    successor = _node_at(file, address)
    if successor is None or _is_finished(successor):
        raise NotFound(
            f"cannot replace node {pnn}: it was removed or replaced; see 'ctdbctl node add --help'"
        )
    return successor


def _left_to_do(file: ClusterFile, node: ClusterNode, second_path_note: str) -> Iterator[str]:
    if second_path_note:
        yield second_path_note
    if any(each.fences for each in file.nodes) and not node.fences:
        yield f"{node.title} has no fence device: add one to cluster.yaml"


def _give_up(cluster: Cluster, pnn: int) -> None:
    """The administrator has said that this node's host is off for good."""
    connection = cluster.connection
    with suppress(Refused):  # Usually nothing waits for that any more.
        connection.ask(Control.CONFIRM_FENCED, pnn, destnode=connection.ask(Control.GET_LEADER))
    # Otherwise a successor with its number would learn that it was drained, and stay stopped.
    records.delete(connection, pnn)


def _address_towards(file: ClusterFile, peer: str) -> str:
    """The address that a single node needs so that this peer reaches it; "" if it has one."""
    own, *others = (each.address for each in file.nodes if not each.deleted)
    is_reachable = is_local_address(own) and ip_address(own).is_loopback == ip_address(peer).is_loopback
    if others or is_reachable or is_local_address(peer):
        return ""
    try:
        with socket.socket(socket.AF_INET6 if ":" in peer else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.connect((peer, PORT_DEFAULT))  # This only looks the route up.
            return str(probe.getsockname()[0])
    except OSError as error:
        raise ClientError(f"{_prefix(peer)}{error.strerror}") from None


def _prefix(address: str) -> str:
    return f"cannot use the host {address}, nothing was changed: "


def _require_public_targets(cluster: Cluster, file: ClusterFile, new: NewNode) -> None:
    """With a second node, a single server would stop serving the LUNs at its own addresses."""
    if sum(not each.deleted for each in file.nodes) > 1:
        return
    public = [each.address for each in file.addresses]
    if reason := why_not_grow(change.read(cluster).document, public):
        raise ClientError(f"cannot add {new.address}, nothing was changed: {reason}")


def _require_both_voters(cluster: Cluster, new: NewNode) -> None:
    """An arbiter lets only one node serve, and has no say in giving a vote to a third."""
    found = quorum_of(profiles_of(cluster.connection), cluster.connection.pnn)
    if found is None or not found.agreement.arbiter:
        return
    nodes = cluster.nodes()
    listed = {each.pnn for each in nodes if not each.flags & NodeFlag.DELETED}
    if absent := (found.agreement.rule.voters & listed).difference(connected(nodes)):
        raise ClientError(
            f"cannot add {new.address}, nothing was changed: both nodes have to agree to a third; "
            f"first start node {min(absent)}, or run 'ctdbctl node remove {min(absent)}'"
        )


def _require_open_port(file: ClusterFile, new: NewNode, port: int) -> None:
    """A single server has not needed the nodes' port, so no command has checked its firewall."""
    own, *others = (each.address for each in file.nodes if not each.deleted)
    if others or is_local_address(new.address):
        return
    with suppress(HostError):  # As for `cluster init`, a firewall that cannot be read stops nothing.
        if problems := firewall_problems(port, own, [new.address]):
            raise ClientError(f"cannot add {new.address}, nothing was changed: " + "\n".join(problems))


def _is_finished(node: ClusterNode) -> bool:
    try:
        return not setup.request_all([node], "", host_steps.look)[0]["is_unfinished"]
    except ClientError:
        return True


def _look(cluster: Cluster, file: ClusterFile, new: NewNode) -> tuple[ClusterNode, HostReport, HostReport]:
    """Compare the host's releases, clock and mounts with this one's. Returns this node, and both reports."""
    own = file.node(cluster.connection.pnn)
    assert own is not None, "a daemon does not run with a file that lacks its node"
    ours, theirs = setup.compare_hosts([own, new], _prefix(new.address))
    if not own.site:
        for text in missing_mounts({new.address: theirs, "this host": ours}):
            if set(ours.mounts) - set(theirs.mounts):
                raise ClientError(_prefix(new.address) + text)
    return own, ours, theirs


def _checked(cluster: Cluster, paths: Paths, enrolment: Enrolment, choices: Choices) -> Enrolment:
    """Choose the host's files. Raises ClientError with all that keeps it from serving as this node does."""
    node, warnings, prefix = enrolment.node, enrolment.warnings, _prefix(enrolment.node.address)
    file = read_cluster(enrolment.text, str(paths.cluster))
    own = file.node(cluster.connection.pnn) or node
    is_near = own.site == node.site
    document = change.read(cluster).document
    services = [each.script for each in document.values(Service) if each.is_on]

    configuration, unreadable = collect_files(paths, secrets=True)
    warnings += [f"not copied: {each}" for each in unreadable]
    copied = list(_select_files(configuration, paths, services, copies=choices.copies))
    enrolment.files = list(map(host_steps.encode_file, copied))
    if enrolment.plan:
        warnings += [*enrolment.plan.warnings, *edits.describe_absent(enrolment.plan)]

    if event_scripts.is_enabled(LOCK_FORWARDING):
        _check_lock_forwarding(enrolment, is_near=is_near)
    elif LOCK_FORWARDING in services:
        services.remove(LOCK_FORWARDING)
    samba = read_samba() if event_scripts.is_enabled(SAMBA) else SambaConfiguration.parse("")
    needs = _needs(file, node, document, samba, configuration, copied, services)

    key_ids = [key.id for key in read_keys(paths.cluster_key)]
    with setup.probe_file("" if node.site else file.lock, prefix) as probe:
        (reply,) = setup.request_all(
            [node], prefix, host_steps.check, text=enrolment.text, key_ids=key_ids, probe=probe, joins=True
        )
    problems = reply["found"] + _lacks_alone(node, own, needs, warnings)
    # A node at another site has the files through a cache, which may start later.
    with peer_comparison.offered(document, samba, warnings, with_directories=is_near) as offer:
        (reply,) = setup.request_all([node], prefix, host_steps.compare, offer=offer)
    setup.raise_problems(prefix, [node], [problems + reply["found"]])
    return enrolment


def _check_lock_forwarding(enrolment: Enrolment, *, is_near: bool) -> None:
    address = enrolment.node.address
    if not (reason := nlm_forwarding.why_not_on_link([address])):
        return
    if is_near:
        raise ClientError(
            f"{_prefix(address)}{reason}, so {LOCK_FORWARDING} would fail; give it another site with --site, "
            "or first disable that script on all nodes"
        )
    enrolment.warnings.append(f"{reason}, so {nlm_forwarding.REFUSAL_NOTE}")


def _needs(
    file: ClusterFile,
    node: ClusterNode,
    document: Document,
    samba: SambaConfiguration,
    configuration: Collection[HostFile],
    copied: Collection[HostFile],
    services: list[str],
) -> HostNeeds:
    """What the host needs for this node's configuration, of which it gets the copied files."""
    declared = document.needs()
    named = {*declared.files, *declared.secrets}
    # The other files show what the servers need, even if the administrator writes them there by hand.
    describing = [
        each
        for each in configuration
        if each in copied or not (each.path in named or each.path.endswith(".script"))
    ]
    needs = host_needs.derive(file, node.number, document, describing, services)
    # Samba's registry may have shares that were made by hand.
    modules = {*needs.modules, *samba.modules()}
    # `peer_comparison` has the stronger proof of the mounts.
    return replace(needs, modules=sorted(modules), shared_directories=[])


def _lacks_alone(node: ClusterNode, own: ClusterNode, needs: HostNeeds, warnings: list[str]) -> list[str]:
    """What the host lacks, and this node has. The rest is a warning: the host is no worse for it."""
    prefix = _prefix(node.address)
    (lacks,) = setup.find_lacks({node: needs}, prefix)
    if not lacks or is_local_address(node.address):
        return lacks
    (shared,) = setup.find_lacks({NewNode(LOCAL, own.name): needs}, prefix)
    warnings += [f"on this host and on {node.address}: {each}" for each in lacks if each in shared]
    return [each for each in lacks if each not in shared]


def _select_files(
    configuration: Iterable[HostFile], paths: Paths, services: list[str], *, copies: bool
) -> Iterator[HostFile]:
    """Those files of this host that the new one gets. The node enables `services` by itself."""
    own_directory = paths.cluster.parent
    for each in configuration:
        path = Path(each.path)
        if path.parent == own_directory and (
            path == paths.own_node or path.name.lstrip(".").startswith("cluster")
        ):
            continue
        if (
            each.mount
            or each.path.startswith(_NOT_COPIED)
            or (path.suffix == ".script" and path.stem in services)
        ):
            continue
        if copies or path.is_relative_to(own_directory):
            yield each
