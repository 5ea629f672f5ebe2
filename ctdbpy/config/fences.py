# SPDX-License-Identifier: GPL-3.0-or-later
"""Which devices can fence which node, and whether the configuration allows fencing at all."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from ctdbpy.config.parsing.values import QuorumSetting
from ctdbpy.config.schema.cluster_file import ClusterFile, ClusterNode
from ctdbpy.config.schema.fence_devices import AGENT_TIMEOUT_S, FenceDevice, FenceKind, FenceLevels
from ctdbpy.config.schema.nodes import ConfiguredNode
from ctdbpy.config.schema.settings import Settings
from ctdbpy.config.schema.storage import DLM, driver_of, file_system_of

NEEDS_QUORUM: Final = (
    "it needs a quorum, or both sides of a split cluster run it; set 'cluster lock' or 'quorum' too"
)
_NEEDS_MAJORITY: Final = (
    "it needs 'quorum: majority': with another quorum no node knows when a lost one has stopped serving"
)


def command_fences(
    settings: Settings, nodes: Iterable[ConfiguredNode]
) -> tuple[tuple[int, FenceLevels], ...]:
    """The fence command, or else the storage, as the only device of each node."""
    levels = _with_eviction(_default_levels(settings), settings)
    return tuple((node.pnn, levels) for node in nodes if levels and not node.deleted)


def cluster_fences(file: ClusterFile, settings: Settings) -> tuple[tuple[int, FenceLevels], ...]:
    """The devices of each node."""
    default = _default_levels(settings)
    found = ((node.number, node.fences or default) for node in file.nodes if not node.deleted)
    return tuple((number, _with_eviction(levels, settings)) for number, levels in found if levels)


def second_decider(arbiter: str | None, watchdog: object, fences: Iterable[FenceLevels]) -> str:
    """What could choose other survivors than Pacemaker does for DLM; "" if nothing could."""
    devices = (device for levels in fences for level in levels for device in level)
    own = [
        device.title if device.name else f"the fence device '{device.title}'"
        for device in devices
        if device.controls_power
    ]
    return next(iter(["the arbiter"] * bool(arbiter) + ["the watchdog"] * bool(watchdog) + own), "")


def dlm_conflict(settings: Settings, fences: Iterable[tuple[int, FenceLevels]]) -> str:
    """Why the storage driver `dlm` cannot be used with these settings; "" if it can, or is not set."""
    if driver_of(settings.storage_driver) != DLM:
        return ""
    levels = [each for _pnn, each in fences]
    if decider := second_decider(settings.arbiter, settings.watchdog, levels):
        return (
            f"with the storage driver '{DLM}', Pacemaker alone decides which nodes survive; remove {decider}"
        )
    own = [each[0][0].title for each in levels if each[0][0].kind is not FenceKind.DLM]
    return (
        f"the storage driver '{DLM}' takes the place of all fence devices; remove '{own[0]}'" if own else ""
    )


def unusable_fencing(settings: Settings, nodes: Iterable[ConfiguredNode], quorum: QuorumSetting) -> str:
    """The option that needs another quorum, "" if all can be used."""
    if sum(not each.deleted for each in nodes) < 2:
        return ""
    if settings.watchdog is not None and quorum is not QuorumSetting.MAJORITY:
        return "watchdog"
    if driver_of(settings.storage_driver) and quorum is QuorumSetting.NONE:
        return "storage driver"
    return "fence command" if settings.fence_command is not None and quorum is QuorumSetting.NONE else ""


def cluster_fence_problem(
    file: ClusterFile, node: ClusterNode, settings: Settings, quorum: QuorumSetting
) -> str:
    """Line and text if fencing cannot work as configured, "" if it can."""
    present = [each for each in file.nodes if not each.deleted]
    if option := unusable_fencing(settings, file.node_addresses(), quorum):
        entries = (*node.settings, *file.settings)
        line = next((each.line for each in entries if each.option == option), 1)
        return f"{line}: {why_unusable(option)}"
    with_devices = [each for each in present if each.fences]
    if with_devices and quorum is QuorumSetting.NONE and len(present) > 1:
        return f"{with_devices[0].fences[0][0].line}: fence: {NEEDS_QUORUM}"
    by_disk = [each for each in present if _uses_disk(each.fences)]
    if by_disk and settings.disk_heartbeat is None:
        line = by_disk[0].fences[0][0].line
        return f"{line}: fence: 'disk: yes' needs the setting 'disk heartbeat' in section cluster"
    if needs_own_devices(file, settings):
        for each in present:
            if not each.fences:
                why = "if it is lost, the others wait for ever"
                return f"{each.line}: {each.title} has no fence device, but others have: {why}; add one"
    return ""


def needs_own_devices(file: ClusterFile, settings: Settings) -> bool:
    """True if lost nodes are fenced, and nothing would fence one that lists no device."""
    has_devices = any(each.fences for each in file.nodes if not each.deleted)
    return has_devices and not _default_levels(settings) and settings.watchdog is None


def why_unusable(option: str) -> str:
    """Why the quorum does not allow this option."""
    return _NEEDS_MAJORITY if option == "watchdog" else NEEDS_QUORUM


def lacks_eviction(levels: FenceLevels, settings: Settings) -> bool:
    """Whether the cluster would wait for these devices although the storage could fence the node."""
    known = file_system_of(settings.storage_driver)
    return bool(known and known.evicts and levels and levels[-1][0].kind is not FenceKind.STORAGE)


def _with_eviction(levels: FenceLevels, settings: Settings) -> FenceLevels:
    if not (settings.fences_by_eviction and lacks_eviction(levels, settings)):
        return levels
    ((eviction,),) = _default_levels(replace(settings, fence_command=None))
    return (*levels, (replace(eviction, is_last_resort=True),))


def _uses_disk(levels: FenceLevels) -> bool:
    return any(device.kind is FenceKind.DISK for level in levels for device in level)


def _default_levels(settings: Settings) -> FenceLevels:
    """What fences a node that has no devices of its own."""
    timeout_s = settings.fence_timeout_s
    if command := settings.fence_command:
        return ((FenceDevice(FenceKind.COMMAND, command, timeout_s=timeout_s, name="the fence command"),),)
    if (known := file_system_of(settings.storage_driver)) and known.evicts:
        return ((FenceDevice(FenceKind.STORAGE, known.title, timeout_s=timeout_s),),)
    if driver_of(settings.storage_driver) == DLM:
        # Pacemaker's fence agents and their delays set the pace.
        return ((FenceDevice(FenceKind.DLM, "DLM", timeout_s=AGENT_TIMEOUT_S, trust_status=True),),)
    return ()
