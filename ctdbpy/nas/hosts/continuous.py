# SPDX-License-Identifier: GPL-3.0-or-later
"""Continuously available SMB shares: the settings that they need on one node, and a check of them.

`ctdbctl` runs 50.samba with the event `check`, which prints what is wrong with Samba's configuration. No
daemon sends it.

Source: docs/how-to/transparent-failover.md.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.schema.storage import CEPHFS
from ctdbpy.errors import CheckError, ServiceError
from ctdbpy.nas.kinds.share.handles import PERSISTENT_KIND
from ctdbpy.runtime import checks, commands
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.servers.facts.locations import DirectLocation
from ctdbpy.servers.nfs import overlap
from ctdbpy.servers.nfs.servers.selection import configured_server
from ctdbpy.servers.smb import (
    conf_files,
    configuration_cache,
    dcerpcd,
    defaults,
    direct_shares,
    open_ids,
    registry,
    share_risks,
    smbd,
    testparm,
)
from ctdbpy.servers.smb.installation import main_file
from ctdbpy.servers.smb.smb_conf import (
    CONTINUOUS,
    CONTINUOUS_SHARE,
    DURABLE,
    DURABLE_SHARE,
    EXCLUDES_DURABLE_HANDLES,
    PERSISTENT,
    PREVIOUS,
    SYNCED_WRITES,
    UNSET,
    SambaConfiguration,
)

_ON_DEMAND: Final = "rpc start on demand helpers"
GLOBAL_SETTINGS: Final = {PERSISTENT: "yes", _ON_DEMAND: "no"}
_TIMEOUT_S: Final = 20

_Sections = Mapping[str, Mapping[str, str]]


def run(node: Node, _event: Event) -> None:
    """Handle the event `check`. Raises ServiceError on failure."""
    _check_configuration(node)


def knows_persistent(node: Node) -> bool:
    """Whether this node's Samba has persistent handles. Raises CheckError."""
    return PERSISTENT in _read(node).sections["global"]


def check(node: Node, name: str, *, is_on: bool, durable: bool = False) -> str:
    """The kind of handles that a share can have. Raises ServiceError if it can have none."""
    return _plan(node, _read(node), name, is_on=is_on, durable=durable)[0]


def change(node: Node, name: str, *, is_on: bool, durable: bool = False) -> tuple[str, bool]:
    """Change a share's settings. Returns the kind of handles, and whether any was missing."""
    configuration = _read(node)
    kind, required = _plan(node, configuration, name, is_on=is_on, durable=durable)
    is_missing = bool(_missing_settings(configuration, required))
    if is_missing:
        _apply(node, configuration, required)
    smbd.reconfigure(node, needs_persistent_handles="global" in required)
    return kind, is_missing


def missing_settings(configuration: SambaConfiguration, share: str, *, durable: bool) -> list[str]:
    """What a share lacks of the settings that `change` has given it."""
    is_persistent = PERSISTENT in configuration.sections["global"] and not durable
    return _missing_settings(configuration, {share: CONTINUOUS_SHARE if is_persistent else DURABLE_SHARE})


def set_local_open_ids(node: Node, *, is_on: bool) -> None:
    """Change that setting, which excludes such shares, and restart smbd if needed. Raises ServiceError."""
    configuration = _read(node)
    if is_on:
        open_ids.require_possible(configuration)
    if configuration.has_local_open_ids != is_on:
        _apply(node, configuration, open_ids.settings(is_on=is_on))
    smbd.reconfigure(node, local_open_ids=is_on)


def start_rpc_on_demand() -> None:
    """Have smbd start the RPC servers itself again, because 47.samba-dcerpcd ends. Raises OSError."""
    _set_in_file("global", {_ON_DEMAND: "yes"}, ExitStack())


def _plan(
    node: Node, configuration: SambaConfiguration, name: str, *, is_on: bool, durable: bool
) -> tuple[str, _Sections]:
    """The kind of handles, and the settings that they need. Raises ServiceError if there can be none."""
    share = _find_share(configuration, name)
    has_persistent = PERSISTENT in configuration.sections["global"]
    is_persistent = has_persistent and not durable
    kind = PERSISTENT_KIND if is_persistent else "durable"
    not_persistent = {CONTINUOUS: "no"} if has_persistent else {}
    if not is_on:
        # The other settings stay: they change how smbd keeps the locks that clients hold at this moment.
        return kind, {share: not_persistent | {DURABLE: "no"}}
    if configuration.has_local_open_ids:
        raise ServiceError(EXCLUDES_DURABLE_HANDLES)
    conflict = _nfs_conflict(node, configuration, share)
    if conflict:
        raise ServiceError(conflict)
    if is_persistent:
        return kind, {"global": GLOBAL_SETTINGS, share: CONTINUOUS_SHARE}
    if configuration.value(share, "oplocks") == "no":
        raise ServiceError("with 'oplocks = no', smbd grants no durable handles")
    return kind, {share: DURABLE_SHARE | not_persistent}


def _read(node: Node) -> SambaConfiguration:
    """Run testparm now, because the settings may have changed a moment ago."""
    return configuration_cache.read_now(node)


def _find_share(configuration: SambaConfiguration, name: str) -> str:
    """The name of a share as testparm spells it. Raises ServiceError."""
    if name.casefold() in ("homes", "printers"):
        raise ServiceError(f"[{name}] stands for many shares; give an ordinary one")
    for share in configuration.sections.keys() - {"global"}:
        if share.casefold() == name.casefold():
            return share
    raise ServiceError(f"Samba has no share {name!r}")


# -- checking ----------------------------------------------------------------------------------


def _check_configuration(node: Node) -> None:
    """Add the findings of `ctdbctl config check` about Samba to the node's conditions."""
    try:
        configuration = _read(node)
    except CheckError as error:
        # Without the daemon, testparm cannot read the registry.
        if node.daemon_socket.exists():
            node.conditions.append(codes.CHECK_FAILED(error=error))
        return
    with checks.tolerate_check_errors(node):
        node.conditions.extend(_configuration_warnings(node, configuration))
        node.conditions.extend(share_risks.find(configuration))
    with checks.tolerate_check_errors(node):
        is_skipped = node.option_bool(direct_shares.SKIP_OPTION, default=False)
        node.output.extend(f"note: {e}" for e in direct_shares.notes(configuration, is_skipped=is_skipped))
    node.output.extend(defaults.warnings(node, configuration))
    node.output.extend(f"note: {each}" for each in open_ids.proposals(configuration))


def _configuration_warnings(node: Node, configuration: SambaConfiguration) -> Iterator[Condition]:
    """Find settings for handles that have no effect, are incomplete, or hide locks from NFS clients."""
    if PERSISTENT not in configuration.sections["global"]:
        output = testparm.dump(with_defaults=False).messages
        if re.search("continuous *availability|persistent *handles", output, re.IGNORECASE):
            text = "this Samba ignores the settings for persistent handles: they need Samba 4.25"
            yield codes.SETTING_DOUBTFUL(problem=text)
    for share in configuration.sections:
        if share == "global":
            continue
        location = configuration.location_of(share)
        if configuration.value(share, "posix locking") == "no" or (location and location.kind == CEPHFS):
            yield from filter(None, [_nfs_conflict(node, configuration, share)])
        if configuration.value(share, CONTINUOUS) != "yes":
            continue
        needs = _missing_settings(configuration, {"global": GLOBAL_SETTINGS, share: CONTINUOUS_SHARE})
        if not node.is_enabled(dcerpcd.SCRIPT):
            needs.append(f"the event script {dcerpcd.SCRIPT} for the witness service")
        if needs:
            yield codes.SHARE_NOT_CONTINUOUS(share=share, settings=", ".join(needs))


def _missing_settings(configuration: SambaConfiguration, required: _Sections) -> list[str]:
    """The lines that these sections lack, quoted for a message."""
    return [
        f"'{name} = {value}'"
        for section, options in required.items()
        for name, value in options.items()
        if configuration.value(section, name) != value
    ]


def _nfs_conflict(node: Node, configuration: SambaConfiguration, share: str) -> Condition | None:
    """The condition for a share without POSIX locks, if an export has some of its files."""
    if node.is_enabled("60.nfs") and (place := _place_of(configuration, share)):
        for export in configured_server(node).all_exports():
            if overlap.common_directory(export, place):
                if isinstance(place, DirectLocation) and place.kind == CEPHFS:
                    return codes.SHARE_LOCKS_NOT_PASSED(share=share, path=export["path"], module=place.module)
                return codes.SHARE_LOCKS_HIDDEN(share=share, path=export["path"])
    return None


def _place_of(configuration: SambaConfiguration, share: str) -> str | DirectLocation:
    """A share's directory on this host, or inside the storage that its VFS module reaches; "" if unknown."""
    location = configuration.location_of(share)
    if location:
        return location
    directory = configuration.directory_of(share)
    return directory.directory if directory else ""


# -- changing ----------------------------------------------------------------------------------


def _apply(node: Node, before: SambaConfiguration, required: _Sections) -> None:
    """Write settings to the registry or file that defines each section. Rolls back on error.

    A section gets its own values of SYNCED_WRITES back unless they are required.
    """
    listed = commands.run(["net", "conf", "listshares"], timeout_s=_TIMEOUT_S).output.splitlines()
    in_registry = set(listed) - {"global"} if before.value("global", "registry shares") == "yes" else set()
    if before.value("global", "config backend") == "registry":
        in_registry = set(required)
    with ExitStack() as undo:
        for section, options in required.items():
            set_options = _set_in_registry if section in in_registry else _set_in_file
            set_options(section, options, undo)
        after = _read(node)
        missing = _missing_settings(after, required)
        if missing:
            raise ServiceError(f"another part of Samba's configuration overrides {', '.join(missing)}")
        if set(before.shares()) != set(after.shares()):
            raise ServiceError(f"with {conf_files.OVERRIDES_FILE}, Samba would have other shares than now")
        undo.pop_all()


def _set_in_registry(section: str, options: Mapping[str, str], undo: ExitStack) -> None:
    """Set parameters of a section, and remember its own values of SYNCED_WRITES beside them."""
    old = registry.read().get(section, {})
    changes: dict[str, str | None] = dict(options)
    for name in SYNCED_WRITES:
        previous = old.get(PREVIOUS + name)
        if name in options:
            changes[PREVIOUS + name] = previous or old.get(name, UNSET)
        elif previous:
            changes |= {name: None if previous == UNSET else previous, PREVIOUS + name: None}
    # One by one: a section that was made by hand may have values that cannot be imported again.
    for name, value in changes.items():
        if value != old.get(name):
            registry.set_parameter(section, name, value)
            undo.callback(registry.set_parameter, section, name, old.get(name))


def _set_in_file(section: str, options: Mapping[str, str], undo: ExitStack) -> None:
    conf_files.override(main_file(), section, options, undo, dropped=SYNCED_WRITES)
