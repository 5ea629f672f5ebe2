# SPDX-License-Identifier: GPL-3.0-or-later
"""Node actions that hand a service over from its systemd unit to its event script, and back."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from ctdbpy.errors import CheckError, ServiceError
from ctdbpy.runtime import commands, event_scripts, service_control
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import Lifetime, StateFile

#: Units by their names on Debian, and on RHEL and SLES. systemd does not call an alias "enabled".
_NMBD: Final = ("nmbd", "nmb")
_TGTD: Final = ("tgt", "tgtd")
#: The units that would start a script's service at boot, before the cluster and its file system are ready.
_UNITS: Final = {
    "49.winbind": ("winbind",),
    "50.samba": ("smbd", "smb", *_NMBD),
    "60.nfs": ("nfs-ganesha", "nfs-server"),
    "70.iscsi": _TGTD,
}
_SHOW_TARGETS: Final = ("tgtadm", "--mode", "target", "--op", "show")
_TIMEOUT_S: Final = 30

#: For each script, the units that `disable_units` has taken from systemd.
_DISABLED_UNITS: Final = StateFile("{}.units", list[str], Lifetime.LASTING)
_SET_UP: Final = StateFile("{}.set-up", bool, Lifetime.LASTING)
#: Has the script's path if `disable` has stopped its service since the daemon's start.
_STOPPED: Final = StateFile("stopped/{}", str)


def enable(node: Node, *, script: str) -> bool:
    """Enable a script and start its service. Returns False if it was enabled already."""
    units_file = _units_file(script)
    if node.is_enabled(script):
        return False
    with ExitStack() as undo:
        undo.callback(_enable_units, node, units_file)
        disable_units(node, script)
        # The daemon skips a second `startup` if `monitor` passes, which may tolerate some failures.
        if path := _STOPPED.of(script).read(node):
            _run_event(node, path, "startup")
            _STOPPED.of(script).delete(node)
        event_scripts.enable(lambda: node.connect(), script)
        undo.pop_all()
    return True


def disable(node: Node, *, script: str) -> None:
    """Undo `enable`: disable the script, stop its service, and let systemd start that at boot again."""
    units_file = _units_file(script)
    if node.is_enabled(script):
        path = event_scripts.link(script).resolve()
        event_scripts.disable(script)
        _STOPPED.of(script).write(node, str(path))
        _run_event(node, str(path), "shutdown")
    _enable_units(node, units_file)


def disable_units(node: Node, script: str) -> None:
    """Keep systemd from starting a script's service at boot. Raises ServiceError."""
    if script in _UNITS and service_control.is_systemd(node):
        _take_units(node, script, _UNITS[script])


def keep_units_disabled(node: Node, _event: Event) -> None:
    """Repeat `disable_units` for a unit that a package or a tool has enabled since. Raises CheckError."""
    for script, units in _UNITS.items():
        # An administrator may want nmbd back. The other units would race with the script at the next boot.
        enabled = [each for each in units if each not in _NMBD and service_control.has_boot_link(each)]
        if not (enabled and node.is_enabled(script) and _units_file(script).exists(node)):
            continue
        try:
            _take_units(node, script, enabled)
        except ServiceError as error:
            raise CheckError(str(error)) from None
        node.warnings.append(f"disabled {' and '.join(enabled)} at boot: {script} starts that server")


def _take_units(node: Node, script: str, units: Sequence[str]) -> None:
    enabled = [unit for unit in units if _systemctl("is-enabled", unit, check=False) == "enabled"]
    # Also an empty list, which says that the script has taken the service over.
    _units_file(script).write(node, list(dict.fromkeys([*(_units_file(script).read(node) or ()), *enabled])))
    if enabled:
        _change_links("disable", enabled)
    for unit in enabled:
        if unit in _NMBD and not node.is_enabled("48.netbios"):
            _systemctl("stop", unit)  # Each node would claim the cluster's name for its own address.
        if unit in _TGTD and not _has_targets():
            _systemctl("stop", unit)  # It serves nothing, but has port 3260 of every address.


def restore_units(node: Node, script: str) -> None:
    """Undo `disable_units` for the next boot. Raises ServiceError."""
    _enable_units(node, _units_file(script))


def enable_units(units: list[str]) -> None:
    """Have systemd start these at boot. Raises ServiceError."""
    _change_links("enable", units)


def disable_all_units(node: Node) -> None:
    """`disable_units` for a host that has got its enabled scripts as files."""
    for script in filter(node.is_enabled, _UNITS):
        disable_units(node, script)


def _has_targets() -> bool:
    return "Target" in commands.run(_SHOW_TARGETS, timeout_s=_TIMEOUT_S, check=False).output


def is_set_up(node: Node, script: str) -> bool:
    """Whether this node has ever served the cluster's shares or exports with a script. Older releases ask."""
    return _SET_UP.of(script).exists(node)


def mark_set_up(node: Node, script: str) -> None:
    """If a script is enabled, record that for `is_set_up`. Raises CheckError."""
    if node.is_enabled(script) and not is_set_up(node, script):
        _SET_UP.of(script).write(node, True)


def _run_event(node: Node, path: str, name: str) -> None:
    """Run a disabled script. It finds its options by $0, so that is the path that it has when enabled."""
    enabled_path = node.base / "events" / "legacy" / Path(path).name
    argv = ["sh", "-c", f". {shlex.quote(path)}", str(enabled_path), name]
    commands.run(argv, timeout_s=_TIMEOUT_S, title=f"{enabled_path.stem} {name}")


def _units_file(script: str) -> StateFile[list[str]]:
    if "/" in script:
        raise ServiceError(f"cannot change {script!r}: it is not the name of an event script")
    return _DISABLED_UNITS.of(script)


def _enable_units(node: Node, units_file: StateFile[list[str]]) -> None:
    if units := units_file.read(node):
        _change_links("enable", units)
    units_file.delete(node)


def _change_links(verb: str, units: list[str]) -> None:
    """Enable or disable units for the next boot.

    Despite --no-reload, Debian's update-rc.d would reload systemd twice for each unit with an init script.
    That outlasts the timeout on a busy host. Source: systemd's ENVIRONMENT.md.
    """
    argv = ["systemctl", verb, "--no-reload", *units]
    commands.run(argv, timeout_s=_TIMEOUT_S, environ={"SYSTEMD_OFFLINE": "1"})


def _systemctl(*arguments: str, check: bool = True) -> str:
    return commands.run(["systemctl", *arguments], timeout_s=_TIMEOUT_S, check=check).output.strip()
