# SPDX-License-Identifier: GPL-3.0-or-later
"""The events of 70.iscsi. They start the tgtd supervisor and send it requests."""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Collection, Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from ctdbpy.conditions import codes
from ctdbpy.config.paths import ISCSI_FILE
from ctdbpy.config.services.iscsi_model import IscsiConfig, Target
from ctdbpy.errors import ConfigError, ServiceError
from ctdbpy.runtime import addresses, configured, state
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.servers.facts.portals import WILDCARDS
from ctdbpy.servers.iscsi import health, launch, portal_addresses, supervisor_client
from ctdbpy.servers.iscsi.stgt import PORT
from ctdbpy.servers.storage import directories
from ctdbpy.waiting import attempts

if TYPE_CHECKING:
    from ctdbpy.servers.storage.availability import Fault

MANAGED_FILE: Final = "iscsi-targets.yaml"
_UPSTREAM_OPTION: Final = "CTDB_START_ISCSI_SCRIPTS"
#: Timeout for the request `load`, which may stop the tgtds of changed addresses one by one.
LOAD_TIMEOUT_S: Final = 20.0
_POLL_INTERVAL_S: Final = 0.1
_REPORTED_MAX: Final = 5
_UNKNOWN_STATUS: Final = {"phase": "unknown", "standing": False}
#: By file, why the last check has found a LUN unfit. The conditions name only the first few.
NOT_SERVED: Final = state.StateFile("70.iscsi.not-served", dict[str, str])


def run(node: Node, event: Event) -> None:
    """Handle an event. Does nothing on a node without targets. Raises ServiceError or ConfigError."""
    match event.name:
        case "startup":
            _startup(node)
        case "monitor":
            _monitor(node)
        case "takeip" | "updateip":
            _take_ip(node, _address(event))
        case "releaseip":
            _release_ip(node, _address(event))
        case "ipreallocated":
            _ip_reallocated(node)
        case "shutdown" | "storagelost":
            _shutdown(node)
        case "watch-mounts":
            _on_mounts_changed(node)
        case _:
            pass  # other events are ignored


def _startup(node: Node) -> None:
    directory = _directory(node)
    _kill_all(directory)
    declaration = _load(node)
    if declaration is None:
        (directory / "declared.json").unlink(missing_ok=True)
        return
    _check_programs()
    _save_declaration(node, declaration)
    supervisor_client.ensure_running(node, directory)


def _take_ip(node: Node, address: str) -> None:
    directory = _directory(node)
    if supervisor_client.read_declaration(directory):
        supervisor_client.ensure_running(node, directory)
        supervisor_client.send_request(directory, f"take {address}")


def _release_ip(node: Node, address: str) -> None:
    """Stop the address's tgtd. Raises ServiceError if the tgtd may still write to its LUNs."""
    directory = _directory(node)
    lock_file = supervisor_client.lock_files(directory).get(address)
    if lock_file is None:
        return
    if supervisor_client.lock_holder(directory / "keeper"):
        try:
            supervisor_client.send_request(directory, f"release {address}")
        except ServiceError as error:
            node.warnings.append(str(error))
            # Kill a supervisor that does not answer, so that later addresses do not wait for it, too.
            supervisor_client.kill(directory / "keeper", "the iSCSI supervisor")
    supervisor_client.kill(lock_file, f"the tgtd of '{address}'")


def _ip_reallocated(node: Node) -> None:
    """Serve the targets as the file declares them now. Additions interrupt no address.

    An invalid file does not make the takeover run fail. The targets declared before are then still served.
    """
    directory = _directory(node)
    try:
        declaration = _load(node)
        if declaration is not None:
            _save_declaration(node, declaration)
        elif supervisor_client.read_declaration(directory):
            _kill_all(directory)
            (directory / "declared.json").unlink()
    except (ConfigError, ServiceError) as error:
        node.warnings.append(str(error))
    if supervisor_client.read_declaration(directory) and not supervisor_client.ensure_running(
        node, directory
    ):
        supervisor_client.send_request(directory, "load", timeout_s=LOAD_TIMEOUT_S)


def _shutdown(node: Node) -> None:
    _kill_all(_directory(node))


def _directory(node: Node) -> Path:
    """The supervisor's directory. It survives a daemon restart, so that orphaned tgtds can be found."""
    return node.state / "lasting" / "iscsi"


def _kill_all(directory: Path) -> None:
    """Kill the supervisor and all its tgtds, and tgtds that an earlier supervisor has left."""
    supervisor_client.kill(directory / "keeper", "the iSCSI supervisor")
    for address, lock_file in supervisor_client.lock_files(directory).items():
        supervisor_client.kill(lock_file, f"the tgtd of '{address}'")


def _address(event: Event) -> str:
    """The address in the event's arguments: the last but one, before its mask."""
    if len(event.arguments) < 3:
        raise ServiceError(f"cannot do '{event.name}': it needs an interface, an address and its mask bits")
    return event.arguments[-2]


# -- monitor ------------------------------------------------------------------------------------------------


def _on_mounts_changed(node: Node) -> None:
    from ctdbpy.servers.iscsi import lun_storage

    lun_storage.on_mounts_changed(node, _files(IscsiConfig(declared_targets(node))))


def _monitor(node: Node) -> None:
    # Imported here, because it would delay the events of a failover.
    from ctdbpy.servers.iscsi import lun_storage, refused_targets

    directory = _directory(node)
    declared = supervisor_client.read_declaration(directory)
    timeout_s = _timeout_s(node)
    try:
        declaration = _load(node)
    except (ConfigError, ServiceError) as error:
        if not declared:
            raise
        node.warnings.append(f"{error}; until this is corrected, the earlier targets are served")
    else:
        if declared and (declaration is None or declared != declaration.to_json()):
            node.warnings.append("the iSCSI targets have changed: run 'ctdb ipreallocate' to apply that")
        _report_unknown_addresses(node)
    served = IscsiConfig.from_json(declared) if declared else IscsiConfig(())
    files = _files(served)
    faults = lun_storage.check(node, files, directory)
    refused_targets.check(node, [each.name for each in served.targets])
    if not declared:
        return  # Nothing is served before `startup` or the next `ipreallocated`.
    unfit = _find_unfit(files, faults)
    reasons = unfit | {file: fault.reason.text for file, fault in faults.items()}
    if reasons or NOT_SERVED.exists(node):
        NOT_SERVED.try_write(node, reasons)
    for file in list(reasons)[:_REPORTED_MAX]:
        because = faults[file].reason if file in faults else None
        node.conditions.append(codes.LUN_NOT_SERVED(file=file, error=reasons[file], because=because))
    if supervisor_client.ensure_running(node, directory):
        node.warnings.append("the iSCSI supervisor had exited, and was restarted")
    portals = _portal_statuses(directory, timeout_s)
    for address, targets in served.by_address().items():
        portal = portals.get(address, _UNKNOWN_STATUS)
        if portal["phase"] != "serving" and faults.keys() >= set(_files(IscsiConfig(targets))):
            continue  # Its tgtd starts with the first LUN that has its storage.
        if "left_out" in portal and portal["phase"] == "serving":
            if unfit.keys() & portal["lockers"]:
                # It would go on acknowledging writes to a deleted file. Its successor leaves that LUN out.
                supervisor_client.kill(
                    supervisor_client.lock_files(directory)[address], f"the tgtd of '{address}'"
                )
                continue
            for file in sorted(portal["left_out"].keys() - reasons.keys())[:1]:
                node.conditions.append(codes.LUN_NOT_SERVED(file=file, error=portal["left_out"][file]))
                supervisor_client.send_request(directory, "load", timeout_s=LOAD_TIMEOUT_S)
        try:
            _check_portal(node, address, targets, portal, timeout_s, without=faults)
        except ServiceError:
            # Ask again. The address may have moved to another node meanwhile, or its tgtd may just be
            # starting again.
            latest = _portal_statuses(directory, timeout_s).get(address, _UNKNOWN_STATUS)
            if latest["standing"] or latest == portal:
                raise


def _find_unfit(files: list[str], faults: Mapping[str, Fault]) -> dict[str, str]:
    """By file, why it cannot be a disk although its file system is mounted."""
    unfit = {}
    for file in files:
        fault = faults.get(file)
        if fault and fault.reason.code == codes.DIRECTORY_UNMOUNTED:
            continue
        if reason := launch.why_unfit(file):
            unfit[file] = reason
        elif fault and fault.reason.fact("error") == os.strerror(errno.ENOENT):
            unfit[file] = fault.reason.text  # It was deleted with its directory.
    return unfit


def _report_unknown_addresses(node: Node) -> None:
    """Each node leaves out the targets at addresses that it cannot have, but some node has to serve them."""
    if configured.has_cluster_file(node) and (managed := load_managed(node)):
        known = {*addresses.public_of_cluster(node), *portal_addresses.of_host(node)}
        for each in [each for each in managed.targets if each.address not in known][:_REPORTED_MAX]:
            node.conditions.append(codes.TARGET_ADDRESS_UNKNOWN(target=each.name, address=each.address))


def _portal_statuses(directory: Path, timeout_s: float) -> dict[str, Any]:
    """The status of each portal. Kills an unresponsive supervisor, which no longer watches its tgtds."""
    try:
        return supervisor_client.send_request(directory, "status", timeout_s=timeout_s)
    except ServiceError:
        supervisor_client.kill(directory / "keeper", "the iSCSI supervisor")
        raise


def _check_portal(
    node: Node,
    address: str,
    targets: tuple[Target, ...],
    portal: dict[str, Any],
    timeout_s: float,
    *,
    without: Collection[str],
) -> None:
    match portal["phase"]:
        case "failed":
            raise ServiceError(portal["reason"])
        case "starting" if portal["failures"] > 1:
            # A tgtd that is being retried is not healthy.
            raise ServiceError(
                portal["failure"] or f"cannot serve '{address}': its tgtd failed several times in a row"
            )
        case "waiting":
            # Only warn: moving the address would not help, as another node would wait for the same lock.
            node.warnings.append(portal["reason"])
        case "idle" | "unknown" if portal["standing"]:
            raise ServiceError(
                f"cannot serve '{address}': it is on this node, but was released; run 'ctdb ipreallocate'"
            )
        case "serving":
            if portal["failures"] >= supervisor_client.FAILURES_MAX:
                raise ServiceError(
                    f"cannot serve '{address}' reliably: its tgtd failed {portal['failures']} times in a row"
                )
            health.discover(WILDCARDS.get(address, address), PORT, timeout_s=timeout_s)
            if portal["reason"]:
                node.warnings.append(portal["reason"])  # A new LUN could not be added yet.
            for file, pid in portal["lockers"].items():
                if file not in without:
                    _check_lock(address, file, pid)
        case _:
            pass  # it starts for the first time, or has no targets


def _check_lock(address: str, file: str, pid: int) -> None:
    """Check that the tgtd, or its locker, still has the lock on a backing file. Raises ServiceError.

    Some file systems report a number below 0 instead of the process id. Then any lock counts.
    """
    holder = supervisor_client.lock_holder(Path(file))
    if holder == 0 or (holder > 0 and holder != pid):
        raise ServiceError(
            f"cannot keep serving '{address}': its tgtd (process {pid}) has lost the lock on '{file}'; "
            "the file was replaced, or the cluster file system has evicted this node"
        )


# -- what there is to serve ---------------------------------------------------------------------------------


def managed_file(node: Node) -> Path:
    """The targets of the desired state, in the format of iscsi.yaml. The node's reconciler writes it."""
    return state.persistent_path(node, MANAGED_FILE)


def load_managed(node: Node) -> IscsiConfig | None:
    """The targets of the desired state, None if there are none. Raises ConfigError."""
    from ctdbpy.config.services.iscsi_targets import load

    return load(managed_file(node))


def declared_targets(node: Node) -> tuple[Target, ...]:
    """The targets that the supervisor was last given."""
    text = supervisor_client.read_declaration(_directory(node))
    return IscsiConfig.from_json(text).targets if text else ()


def merge(by_hand: IscsiConfig | None, managed: IscsiConfig) -> IscsiConfig:
    """All targets. Raises ServiceError if both have a target or a file."""
    own = by_hand.targets if by_hand else ()
    for what, used, wanted in (
        ("target", {each.name for each in own}, {each.name for each in managed.targets}),
        ("file", set(_files(by_hand) if by_hand else ()), set(_files(managed))),
    ):
        if both := used & wanted:
            raise ServiceError(f"cannot serve the {what} '{min(both)}' twice: it is in {ISCSI_FILE}, too")
    return replace(managed, targets=(*own, *managed.targets))


def wait_served(node: Node, name: str, files: set[str], sizes: Mapping[str, int]) -> None:
    """If this node has a target's address, wait until it serves these LUNs. Raises ServiceError.

    sizes: by file, the bytes that initiators are to see. For a file that has grown, tgtd is restarted: to
    reopen the file would drop its lock.
    """
    directory, declared = _directory(node), _load(node)
    target = next((each for each in (declared.targets if declared else ()) if each.name == name), None)
    if target is None:
        return
    is_restarted = False
    # Poll, because the supervisor tells nobody of its changes.
    for _ in attempts(_POLL_INTERVAL_S, LOAD_TIMEOUT_S):
        portal = supervisor_client.send_request(directory, "status").get(target.address, _UNKNOWN_STATUS)
        is_served = portal["phase"] == "serving" and files <= set(
            portal.get("served", portal.get("lockers", ()))
        )
        if is_served and _has_grown(portal, sizes):
            is_served = False
            if not is_restarted:
                is_restarted = True
                supervisor_client.send_request(directory, f"restart {target.address}")
        if not portal["standing"] or (is_served and not portal["reason"]):
            return
        for file in files.intersection(portal.get("left_out", ())):
            raise ServiceError(portal["left_out"][file])
        if portal["phase"] == "failed":
            break
    raise ServiceError(
        portal["reason"] or portal["failure"] or f"the tgtd of '{target.address}' is not ready"
    )


def _has_grown(portal: dict[str, Any], sizes: Mapping[str, int]) -> bool:
    # A file that was there before its LUN may be smaller than the size that was given.
    return any(
        served < sizes.get(file, 0) and served < os.stat(file).st_size
        for file, served in portal.get("sizes", {}).items()
        if file in portal["served"]
    )


def _load(node: Node) -> IscsiConfig | None:
    """All targets whose addresses this node may have. Raises as `load_by_hand`."""
    by_hand = load_by_hand(node)
    if (managed := load_managed(node)) is None:
        return by_hand
    if portal_addresses.is_only_node(node):
        # The host may get its own address only later. The supervisor notices that.
        return merge(by_hand, managed)
    known = addresses.public(node)
    return merge(
        by_hand, replace(managed, targets=tuple(each for each in managed.targets if each.address in known))
    )


def load_by_hand(node: Node) -> IscsiConfig | None:
    """The targets in iscsi.yaml whose addresses this node may have.

    None if there is no file and CTDB_ISCSI_TARGETS is not set. Raises ConfigError if the file is wrong,
    ServiceError if it cannot be reached.
    """
    # Imported here: it takes 50 ms, which events that move addresses must not spend.
    from ctdbpy.config.services.iscsi_targets import load

    targets_file = node.option("CTDB_ISCSI_TARGETS")
    path = Path(targets_file) if targets_file else node.base / ISCSI_FILE
    if targets_file:
        # The file may be on the cluster file system, which may hang.
        _check_directories(_directory(node), [targets_file], timeout_s=_timeout_s(node))
    declaration = load(path)
    if declaration is None and targets_file:
        raise node.option_error("CTDB_ISCSI_TARGETS", "there is no such file")
    if declaration is None:
        if node.option(_UPSTREAM_OPTION):
            raise node.option_error(
                _UPSTREAM_OPTION,
                f"it is not supported; declare the targets in '{path}' (docs/how-to/iscsi.md), and remove it",
            )
        return None
    known = addresses.public(node)
    targets = tuple(target for target in declaration.targets if target.address in known)
    if declaration.targets and not targets:
        raise ConfigError(
            f"cannot use '{path}': none of its addresses is in '{node.base}/public_addresses'; "
            "targets are served only at public addresses"
        )
    return IscsiConfig(targets)


def _save_declaration(node: Node, declaration: IscsiConfig) -> None:
    """Save the targets for the supervisor and for later events. Warns about files with holes."""
    directory = _directory(node)
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    text = declaration.to_json()
    if supervisor_client.read_declaration(directory) == text:
        return
    supervisor_client.write_declaration(directory, text)
    try:
        _check_directories(directory, _files(declaration), timeout_s=_timeout_s(node))
    except ServiceError as error:
        node.warnings.append(str(error))  # The other LUNs are served.
        return
    for lun in (lun for target in declaration.targets for lun in target.luns):
        try:
            status = os.stat(lun.file)
        except OSError:
            continue  # The tgtd that should serve it reports the error.
        if not lun.sparse and status.st_blocks * 512 < status.st_size:
            node.warnings.append(
                f"LUN '{lun.file}' has holes: writes fail like those of a broken disk if the file system "
                "is full; fill them with 'fallocate -l SIZE', or set 'sparse: yes'"
            )


def _files(declaration: IscsiConfig) -> list[str]:
    return [lun.file for target in declaration.targets for lun in target.luns]


def _check_directories(directory: Path, files: list[str], *, timeout_s: float | None) -> None:
    """Check that the directories of these files answer in time. Raises ServiceError."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    parents = sorted({os.path.dirname(file) for file in files})
    directories.check("the iSCSI directory", parents, timeout_s=timeout_s, state=directory)


def _timeout_s(node: Node) -> float:
    return float(node.option_int("CTDB_ISCSI_TIMEOUT", 5, minimum=1, maximum=20))


def _check_programs() -> None:
    for program in ("tgtd", "tgtadm"):
        if shutil.which(program) is None:
            raise ServiceError(
                f"cannot serve iSCSI: there is no program '{program}'; install the package tgt"
            )
    wildcards = WILDCARDS.keys() & set(addresses.listeners(PORT))
    if wildcards:
        raise ServiceError(
            f"cannot serve iSCSI: another program has port {PORT} of every address; disable tgt.service"
        )
