# SPDX-License-Identifier: GPL-3.0-or-later
"""Managed shares as sections of Samba's registry. This module does no I/O.

A section has the parameters of its share's fields, and two marks. Its other parameters belong to the
administrator. `vfs objects` is computed: the modules of [global], the share's own, and `fileid`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from ctdbpy.services.nas import entries
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import HOMES, Continuous, Export, Share, Value
from ctdbpy.services.smb.smb_conf import (
    CONTINUOUS,
    FILEID,
    MANAGED,
    MODULES,
    SEARCH_ASKS,
    is_remote_module,
    split_list,
)
from ctdbpy.services.storage import snapshots
from ctdbpy.services.storage.snapshot_schedule import NAME_FORMAT

#: The value that was last computed for MODULES. Any other one was set by hand.
_COMPUTED: Final = "ctdbpy:vfs objects"
#: This prefix and the name of a parameter of `_purpose_parameters` keep the value that was last set.
_LAST: Final = "ctdbpy:last "
#: Marks an `oplocks = no` that was set because an export has files of the share.
_EXPORTED: Final = "ctdbpy:exported"
#: These are set once, and may be changed by hand.
_INITIAL: Final = {"guest ok": "no", "inherit permissions": "yes", SEARCH_ASKS: "no", MANAGED: "yes"}
_PARAMETERS: Final = {
    "path": "path",
    "comment": "comment",
    "read_only": "read only",
    "browseable": "browseable",
    "allow": "valid users",
    "modules": MODULES,
}

Section = Mapping[str, str]


@dataclass(slots=True)
class Plan:
    """What to do with the registry.

    updates: by section, its new parameters; None deletes one. refused: by key, the reason.
    """

    updates: dict[str, dict[str, str | None]] = field(default_factory=dict)
    deletions: list[str] = field(default_factory=list)
    refused: dict[str, str] = field(default_factory=dict)


class RegistryShares:
    """The sections of the registry, and the [global] section that is in effect on this node."""

    def __init__(self, sections: Mapping[str, Section], defaults: Section) -> None:
        self._names = {entries.key_of(Share(name, "")): name for name in sections if name != "global"}
        self._sections = sections
        self._defaults = defaults
        self._global_modules = split_list(defaults.get(MODULES, ""))
        # A managed share lies in a directory of the host.
        self._inherited = [each for each in self._global_modules if not is_remote_module(each)]

    def unknown(self, document: Document) -> dict[str, Value]:
        """The managed shares that the document lacks: those of an older release or a restored registry."""
        found: list[Value] = []
        for key, name in self._names.items():
            if key not in document.entries and (section := self._managed(key)):
                found.append(self._to_share(name, section))
                if section.get(CONTINUOUS, section.get("durable handles")) == "yes":
                    found.append(Continuous(name))
        return {entries.key_of(each): each for each in found}

    def changed_by_hand(self, document: Document) -> dict[str, Share | None]:
        """The settled shares that differ from the document, as they are served. None: it was removed."""
        changed: dict[str, Share | None] = {}
        for share in document.values(Share):
            if document.entries[key := entries.key_of(share)].is_settled:
                served = self._served(share)
                if served != share:
                    changed[key] = served
        return changed

    def plan(self, document: Document, *, is_leader: bool) -> Plan:
        """Write the entries that are not settled. Of the others, only `vfs objects` and `oplocks` change.

        is_leader: [global] may differ between the nodes, so only one of them may pass on its modules.
        """
        plan, exports = Plan(), document.values(Export)
        for key in document.keys(Share):
            share, section = document.value(key), self._managed(key)
            if not isinstance(share, Share):
                plan.deletions += [self._names[key]] if section else []
                continue
            if document.entries[key].is_settled:
                wanted = self._renewed_modules(share, section, is_leader=is_leader) if section else {}
            elif key in self._names and not section:
                plan.refused[key] = "a share with this name was made by hand"
                continue
            else:
                wanted = self._parameters(share, section)
            if section or wanted:
                wanted |= _oplocks(share, section, exports)
            if update := {name: value for name, value in wanted.items() if section.get(name) != value}:
                plan.updates[self._names.get(key, share.name)] = update
        return plan

    def _managed(self, key: str) -> Section:
        section = self._sections[self._names[key]] if key in self._names else {}
        return section if section.get(MANAGED) == "yes" else {}

    def _parameters(self, share: Share, section: Section) -> dict[str, str | None]:
        served = self._to_share(share.name, section) if section else None
        wanted = replace(share, path=share.samba_path, allow=share.valid_users)
        texts = {
            "path": wanted.path,
            "comment": share.comment,
            "read_only": "yes" if share.read_only else "no",
            "browseable": "yes" if share.browseable else "no",
            "allow": _join(wanted.allow),
        }
        if served is None and not wanted.allow and share.identity != HOMES:
            del texts["allow"]  # That of [global] applies; but that of Debian's [homes] must not.
        changed = {
            _PARAMETERS[name]: text
            for name, text in texts.items()
            if served is None or getattr(served, name) != getattr(wanted, name)
        }
        return {
            **({} if section else _INITIAL),
            **changed,
            **_changed_purposes(share, section),
            **(share.fileid or {}),
            **self._modules(share),
        }

    def _modules(self, share: Share) -> dict[str, str | None]:
        modules = [each for each in self._inherited if each not in share.all_modules] + share.all_modules
        if share.fileid is not None and FILEID not in modules:
            modules.append(FILEID)
        return dict.fromkeys(
            (MODULES, _COMPUTED), None if modules == self._global_modules else " ".join(modules)
        )

    def _renewed_modules(self, share: Share, section: Section, *, is_leader: bool) -> dict[str, str | None]:
        if section.get(MODULES) == section.get(_COMPUTED):
            return self._modules(share) if is_leader else {}
        # The administrator's list stays. But without fileid the nodes would not see each other's locks.
        modules = self._effective_modules(section)
        is_safe = share.fileid is None or FILEID in modules
        return {} if is_safe else {MODULES: " ".join([*modules, FILEID])}

    def _effective_modules(self, section: Section) -> list[str]:
        return split_list(section[MODULES]) if MODULES in section else self._global_modules

    def _served(self, share: Share) -> Share | None:
        if not (section := self._managed(entries.key_of(share))):
            return None
        served = self._to_share(share.name, section)
        is_computed = section.get(MODULES) == section.get(_COMPUTED)
        return replace(
            share,
            path=share.path if served.path == share.samba_path else served.path,
            comment=served.comment,
            read_only=served.read_only,
            browseable=served.browseable,
            allow=share.allow if served.allow == share.valid_users else served.allow,
            modules=share.modules if is_computed else served.modules,
        )

    def _to_share(self, name: str, section: Section) -> Share:
        def is_set(parameter: str) -> bool:
            text = section.get(parameter, self._defaults.get(parameter, "yes"))
            return text.lower() in ("yes", "true", "on", "1")

        modules = self._effective_modules(section)
        fileid = {key: value for key, value in section.items() if key.startswith(f"{FILEID}:")}
        own = [each for each in modules if each != FILEID and not is_remote_module(each)]
        inherited = [each for each in self._inherited if each != FILEID]
        return Share(
            name,
            section.get("path", "").replace('"', ""),
            section.get("comment", ""),
            is_set("read only"),
            is_set("browseable"),
            split_list(section.get("valid users", "")),
            # If they are mixed with those of [global], the order is the administrator's.
            own[len(inherited) :] if own[: len(inherited)] == inherited else own,
            fileid=fileid if fileid or FILEID in modules else None,
        )


def describe_change(wanted: Share, served: Share | None) -> str:
    """What was done by hand to a share, as the end of a sentence."""
    if served is None:
        return "removed"
    names = [text for name, text in _PARAMETERS.items() if getattr(served, name) != getattr(wanted, name)]
    kept = f" ({FILEID} is kept in it)" if MODULES in names and wanted.fileid is not None else ""
    return f"changed in {', '.join(map(repr, names))}{kept}"


def _oplocks(share: Share, section: Section, exports: list[Export]) -> dict[str, str | None]:
    """An SMB client with an oplock or a lease hides its locks and writes from NFS. A value by hand stays."""
    shared = f"{share.path}/"
    exported = (f"{each.path}/" for each in exports if not (each.read_only and share.read_only))
    if any(shared.startswith(each) or each.startswith(shared) for each in exported):
        return {} if "oplocks" in section else {"oplocks": "no", _EXPORTED: "yes"}
    if _EXPORTED in section and section.get("oplocks") == "no":
        return {"oplocks": None, _EXPORTED: None}
    return {_EXPORTED: None}


def _changed_purposes(share: Share, section: Section) -> dict[str, str | None]:
    """The parameters whose value follows from a changed field. So what was tuned by hand stays until then."""
    wanted = _purpose_parameters(share)
    if share.acls is None and not wanted:
        return {}  # An older release may have dropped its fields, but not what they have set.
    last = {name.removeprefix(_LAST): value for name, value in section.items() if name.startswith(_LAST)}
    return {
        prefix + name: wanted.get(name)
        for name in wanted | last
        if wanted.get(name) != last.get(name)
        for prefix in ("", _LAST)
    }


def _purpose_parameters(share: Share) -> dict[str, str]:
    """Source: smb.conf(5), vfs_fruit(8), vfs_full_audit(8) and vfs_shadow_copy2(8)."""
    found = {}
    if share.read:
        found["read list"] = _join(share.read)
    if share.read and not share.read_only and (writers := [*share.write, *filter(None, [share.admins])]):
        # For users who are readers, too. It would override `read only`.
        found["write list"] = _join(writers)
    if share.homes:
        # This runs as the user, who gets no directory that another one has prepared.
        # smbd escapes what a shell would interpret, except between single quotes.
        script = 'mkdir -m 700 "$0" 2>/dev/null || test -O "$0" -a ! -L "$0"'
        if share.identity == HOMES:
            # Refuses the name of another user. `valid users = %S` would also refuse O'Hara her own.
            script = f'case "$0" in *"$1") {script} ;; *) false ;; esac'
        found["preexec"] = f"sh -c '{script}' '%P' '%S'"
        found["preexec close"] = "yes"
    if share.macos or share.time_machine:
        found |= {"fruit:metadata": "stream", "fruit:veto_appledouble": "no"}
    if share.time_machine:
        found["fruit:time machine"] = "yes"
    if share.time_machine and share.quota:
        # Time Machine deletes old backups only when it sees that its disk is full.
        found["fruit:time machine max size"] = f"{share.quota * 4 // 5 >> 10}K"
    if share.audit:
        events = "connect create_file mkdirat renameat unlinkat fset_nt_acl"
        found |= {
            "full_audit:prefix": "%u|%I|%S",
            "full_audit:success": f"{events} disconnect",
            "full_audit:failure": events,
        }
    if share.snapshots:
        found |= {
            "shadow:snapdir": f"{share.path}/{snapshots.DIRECTORY}",
            "shadow:mountpoint": share.path,
            "shadow:basedir": share.path,
            "shadow:format": NAME_FORMAT,
            # CephFS gives an old version the inode number of the file, so their locks would conflict.
            "shadow:fixinodes": "yes",
        }
    return found


def _join(names: list[str]) -> str:
    return " ".join(f'"{each}"' for each in names)
