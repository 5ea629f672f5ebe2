# SPDX-License-Identifier: GPL-3.0-or-later
"""Node actions that list SMB shares, and change those that `ctdbctl share add` has put into the registry."""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterable, Mapping
from typing import Final, NotRequired, TypedDict

from ctdbpy.errors import InvalidArgument, ServiceError
from ctdbpy.services.runtime import commands, script_setup
from ctdbpy.services.runtime.actions import action
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb import registry, smbd
from ctdbpy.services.smb.setup import SCRIPT, SETUP_KEY, read_configuration
from ctdbpy.services.smb.smb_conf import ConfigurationCache, SambaConfiguration
from ctdbpy.services.storage import share_database, shared_directory

#: Samba stores a parameter with a colon, and ignores it.
_MANAGED: Final = "ctdbpy:managed"
_RESERVED: Final = ("global", "globals", "homes", "printers", "print$", "ipc$", "admin$")
#: Samba's INVALID_SHARENAME_CHARS, and the brackets of a section.
_NOT_IN_NAMES: Final = '%<>*?|/\\+=;:",[]'
_NAME_MAX: Final = 80
_COMMENT_MAX: Final = 256
_TIMEOUT_S: Final = 20


class Settings(TypedDict):
    """What an administrator may set. None leaves a setting as it is."""

    comment: str | None
    read_only: bool | None
    browseable: bool | None
    allow: list[str] | None


class ShareEntry(TypedDict):
    """A share. is_mounted: its path is one directory of this host."""

    share: str
    path: str
    comment: str
    allow: list[str]
    is_read_only: bool
    is_browseable: bool
    is_continuous: bool
    is_managed: bool
    is_mounted: bool
    has_posix_locks: bool
    problem: str
    #: The health check knows a directory for it. Older releases do not say.
    is_checked: NotRequired[bool]


def check_new_name(name: str, existing: Iterable[str] = ()) -> None:
    """Raise InvalidArgument unless a new share can have this name."""
    is_plain = name.isprintable() and name == " ".join(name.split()) and not set(name) & set(_NOT_IN_NAMES)
    if not is_plain or not 0 < len(name) <= _NAME_MAX or name.startswith("-"):
        raise InvalidArgument(
            f"cannot add {name!r}: a name has 1 to {_NAME_MAX} characters, "
            f"without {_NOT_IN_NAMES}, extra spaces, or a leading '-'"
        )
    if canonical(name) in _RESERVED:
        raise InvalidArgument(f"cannot add {name!r}: Samba reserves this name")
    if canonical(name) in map(canonical, existing):
        raise InvalidArgument(f"cannot add {name!r}: a share with this name exists")


def canonical(name: str) -> str:
    """A section's name as Samba's `strwicmp` compares it: without case and spaces."""
    return name.lower().replace(" ", "")


def to_parameters(settings: Settings) -> dict[str, str]:
    """Samba's parameters for these settings. Raises InvalidArgument."""
    parameters = {}
    if (allow := settings["allow"]) is not None:
        for name in allow:
            if not name.isprintable() or not name.strip("@ ") or set(name) & set('"%,'):
                raise InvalidArgument(f"cannot allow {name!r}: give one user, or one group as @GROUP")
        parameters["valid users"] = " ".join(f'"{name}"' for name in allow)
    if (comment := settings["comment"]) is not None:
        comment = comment.strip(" ")
        if (
            not comment.isprintable()
            or len(comment) > _COMMENT_MAX
            or re.search(r'%[A-Za-z$]|\\$|"', comment)
        ):
            raise InvalidArgument(
                f"cannot use the comment {comment!r}: give one line of up to {_COMMENT_MAX} characters, "
                "without double quotes, variables such as %U, or a final backslash"
            )
        parameters["comment"] = comment
    for name, value in (("read only", settings["read_only"]), ("browseable", settings["browseable"])):
        if value is not None:
            parameters[name] = "yes" if value else "no"
    return parameters


@action("shares.list", script=SCRIPT, needs_trust=False)
def list_(event: ScriptEvent, *, cached: bool = False) -> list[ShareEntry]:
    """The file shares of this node, from smb.conf and the registry. cached: as of the last check."""
    if not shutil.which("smbd"):
        return []
    known = ConfigurationCache(event.state_dir("samba")).load() if cached else None
    configuration = known or read_configuration()
    problem = "" if smbd.is_running(event) else "smbd does not run"
    return [
        _describe(configuration, name, problem)
        for name in configuration.sections
        if name not in ("global", "print$") and configuration.value(name, "printable") != "yes"
    ]


@action("shares.add", script=SCRIPT)
def add(event: ScriptEvent, *, share: str, path: str, settings: Settings, fileid: str) -> None:
    """Create a share. fileid: the algorithm of that VFS module, or "" to go without it."""
    shared_directory.nearest_existing(path)
    with share_database.transaction(event) as transaction:
        configuration = read_configuration()
        check_new_name(share, configuration.sections)
        parameters = {"path": path, "guest ok": "no", "inherit permissions": "yes", _MANAGED: "yes"}
        parameters |= _fileid_parameters(configuration, path, fileid)
        registry.replace_section(share, parameters | to_parameters(settings))
        if event.is_enabled(SCRIPT):
            transaction.store(SETUP_KEY, b"yes")


@action("shares.set", script=SCRIPT)
def set_(event: ScriptEvent, *, share: str, settings: Settings) -> None:
    """Change these settings of a share. Its other parameters stay."""
    with share_database.transaction(event):
        _managed_section(share)
        registry.update_section(share, to_parameters(settings))


@action("shares.remove", script=SCRIPT)
def remove(event: ScriptEvent, *, share: str) -> None:
    """Delete a share from the registry."""
    with share_database.transaction(event):
        _managed_section(share)
        registry.delete_section(share)


@action("shares.reload", script=SCRIPT, needs_trust=False)
def reload(event: ScriptEvent, *, removed: str = "") -> None:
    """Have smbd and the health check use the new configuration. Disconnect the clients of a removed share."""
    script_setup.mark_set_up(event, SCRIPT)
    configuration = ConfigurationCache(event.state_dir("samba")).run_testparm()
    if smbd.is_running(event):
        commands.run(["smbcontrol", "smbd", "reload-config"], timeout_s=_TIMEOUT_S)
        if removed:
            check_new_name(removed, configuration.sections)
            commands.run(["smbcontrol", "smbd", "close-share", removed], timeout_s=_TIMEOUT_S)


def _describe(configuration: SambaConfiguration, name: str, problem: str) -> ShareEntry:
    sections = configuration.sections
    path = configuration.text(name, "path").replace('"', "")
    served = SambaConfiguration({"global": sections["global"], name: sections[name]}).shares()
    users = re.findall(r'(?:"[^"]*"|[^\s,"])+', configuration.text(name, "valid users"))
    return ShareEntry(
        share=name,
        path=path,
        comment=configuration.text(name, "comment"),
        allow=[each.replace('"', "") for each in users],
        is_read_only=configuration.value(name, "read only") == "yes",
        is_browseable=configuration.value(name, "browseable") == "yes",
        is_continuous=configuration.value(name, "continuous availability") == "yes",
        is_managed=sections[name].get(_MANAGED) == "yes",
        is_mounted=any(not each.is_parent for each in served),
        is_checked=bool(served),
        has_posix_locks=configuration.value(name, "posix locking") == "yes",
        problem="it has 'available = no'" if configuration.value(name, "available") == "no" else problem,
    )


def _managed_section(share: str) -> Mapping[str, str]:
    section = registry.read().get(share, {})
    if section.get(_MANAGED) != "yes":
        raise ServiceError(f"cannot change {share!r}: the registry has no such share of ctdbctl")
    return section


def _fileid_parameters(configuration: SambaConfiguration, path: str, algorithm: str) -> dict[str, str]:
    """Samba finds locks by file id. So a file needs the same id on all nodes and in all shares."""

    def modules(section: str) -> list[str]:
        return configuration.text(section, "vfs objects").replace(",", " ").split()

    if "fileid" in modules("global"):
        return {}
    parameters = {"fileid:algorithm": algorithm} if algorithm else None
    for name, options in configuration.sections.items():
        other = options.get("path", "").replace('"', "").partition("%")[0]
        if other.startswith("/") and shared_directory.overlaps(path, other):
            copied = {key: value for key, value in options.items() if key.startswith("fileid:")}
            parameters = copied if "fileid" in modules(name) else None
    return (
        {} if parameters is None else {"vfs objects": " ".join([*modules("global"), "fileid"]), **parameters}
    )
