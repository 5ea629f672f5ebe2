# SPDX-License-Identifier: GPL-3.0-or-later
"""Managed shares as sections of Samba's registry. This module does no I/O.

`RegistryShares.render` gives all parameters of a share. Whatever else its section has is drift. `vfs objects`
is computed: the modules of [global], the share's own, and `fileid` or the client of its file system.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from pathlib import PurePosixPath
from typing import Final

from ctdbpy.errors import InvalidArgument
from ctdbpy.services.facts.locations import CEPH_NEW
from ctdbpy.services.nas import entries
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import DEFAULT, FIELD_PARAMETERS, HOMES, Continuous, Export, Share, Value
from ctdbpy.services.smb.smb_conf import (
    CONTINUOUS,
    CONTINUOUS_SHARE,
    FILEID,
    MANAGED,
    MODULES,
    SEARCH_ASKS,
    is_remote_module,
    join_list,
    split_list,
)
from ctdbpy.services.storage import snapshots
from ctdbpy.services.storage.snapshot_schedule import NAME_FORMAT

#: The value that was last computed for MODULES. Any other one was set by hand.
_COMPUTED: Final = "ctdbpy:vfs objects"
#: The same for a share without a mount. An older release takes its list for one by hand, and keeps the order.
_COMPUTED_DIRECT: Final = "ctdbpy:direct vfs objects"
#: Unlike vfs_ceph, vfs_ceph_new has no usable defaults.
_CEPH_NEW_DEFAULTS: Final = {"ceph_new:user_id": "admin", "ceph_new:config_file": "/etc/ceph/ceph.conf"}
#: Release 0.3 tells by these marks what was set by hand. This prefix and the name of a parameter of
#: `_purpose_parameters` keep its computed value.
_LAST: Final = "ctdbpy:last "
#: The parameters of `_derived`, each with the mark that says that it was not set by hand.
DERIVED: Final = {"oplocks": "ctdbpy:exported", "veto files": "ctdbpy:vetoed", "available": "ctdbpy:closed"}
_BASE: Final = {"guest ok": "no", "inherit permissions": "yes", SEARCH_ASKS: "no"}
#: testparm prints these beside the parameters that they have brought in.
_EXPANDED: Final = ("include", "copy")
_USERS: Final = "valid users"
_LISTS: Final = ("read list", "write list")
_BOOLEANS: Final = {"true": "yes", "on": "yes", "yes": "yes", "false": "no", "off": "no", "no": "no"}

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
    """The sections of the registry beside the document. defaults: this node's [global]."""

    def __init__(self, document: Document, sections: Mapping[str, Section], defaults: Section) -> None:
        self._document = document
        self._exports = document.values(Export)
        self._names = {entries.key_of(Share(name, "")): name for name in sections if name != "global"}
        # Samba ignores the case of a parameter's name.
        self._sections = {
            name: {p.lower(): text for p, text in each.items()} for name, each in sections.items()
        }
        self._defaults = defaults
        self._global_modules = split_list(defaults.get(MODULES, ""))
        # Only a share's own modules decide whether its path is one of the host.
        self._inherited = [each for each in self._global_modules if not is_remote_module(each)]

    def unknown(self) -> dict[str, Value]:
        """The managed shares that the document lacks: those of an older release or a restored registry."""
        found: list[Value] = []
        for key, name in self._names.items():
            if key not in self._document.entries and (section := self._managed(key)):
                found.append(self._to_share(name, section))
                if section.get(CONTINUOUS, section.get("durable handles")) == "yes":
                    found.append(Continuous(name))
        return {entries.key_of(each): each for each in found}

    def render(self, share: Share) -> dict[str, str]:
        """The parameters of a share's section, and its marks."""
        purposes, options = _purpose_parameters(share), self._options(share)
        found: dict[str, str | None] = {
            **_BASE,
            MANAGED: "yes",
            "path": share.samba_path,
            "comment": share.comment,
            "read only": "yes" if share.read_only else "no",
            "browseable": "yes" if share.browseable else "no",
            # Without it, that of [global] applies; but that of Debian's [homes] must not.
            _USERS: "" if share.identity == HOMES else None,
            **purposes,
            **{_LAST + name: text for name, text in purposes.items()},
            **(share.fileid or {}),
            **self._modules(share),
            **self._client_parameters(share),
            **{name: None if text == DEFAULT else text for name, text in options.items()},
            **self._derived(share, options),
            **({_USERS: join_list(share.valid_users)} if share.valid_users else {}),
        }
        return {name: text for name, text in found.items() if text is not None}

    def drift(self) -> dict[str, list[str]]:
        """By the key of each settled share that differs: in which parameters. Empty if it is gone."""
        found = {}
        for key, share in self._settled().items():
            names = sorted(self._edits(share)) if self._managed(key) else []
            if names or not self._managed(key):
                found[key] = names
        return found

    def with_options(self, further: Collection[str] = ()) -> dict[str, Value]:
        """The shares of older releases, with their edits by hand as options.

        further: the keys of shares that also get the parameters that were added by hand since.
        """
        found: dict[str, Value] = {}
        for key, share in self._settled().items():
            options = self._options(share)
            if key in further and self._managed(key):
                rendered = {*self.render(share), *FIELD_PARAMETERS, *options}
                options = options | {n: text for n, text in self._edits(share).items() if n not in rendered}
            if options != share.options:
                found[key] = replace(share, options=options)
        return found

    def as_served(self, share: Share) -> Share:
        """The share with all its drift in its fields and options."""
        if not (section := self._managed(entries.key_of(share))):
            return share
        edits, served = self._edits(share), self._to_share(share.name, section)
        fields = {each: getattr(served, each) for name, each in FIELD_PARAMETERS.items() if name in edits}
        if _USERS in edits:
            # A writer must not end up in `allow`, or could still connect after being taken out.
            read, write = (
                [name for name in each if name in served.allow] for each in (share.read, share.write)
            )
            implied = {*read, *write, *[share.admins] * bool(read or write)}.difference(share.allow)
            fields |= {"read": read, "write": write, "allow": [n for n in served.allow if n not in implied]}
            fields["admins"] = share.admins if share.admins in served.allow or not (read or write) else ""
        bare = replace(share, **fields, options={})
        options = {name: text for name, text in self._options(share).items() if name not in edits}
        options |= {name: text for name, text in self._edits(bare).items() if entries.is_option(name, text)}
        if "write list" not in {*edits, *self._options(share)}:
            options.pop("write list", None)  # As an option, it would outlast a later `read only`.
        return replace(bare, options=options)

    def from_section(self, name: str, printed: Section) -> Share:
        """The share with the settings that testparm prints for a section. Raises InvalidArgument."""
        inherited = {each: self._defaults.get(each, "") for each in ("path", "comment")}
        section = inherited | {
            entries.option_name(p): text for p, text in printed.items() if p not in _EXPANDED
        }
        share, modules = self._to_share(name, section), self._effective_modules(section)
        if not share.path.startswith("/") or "%" in share.path:
            raise InvalidArgument("its path is not one fixed directory")
        share = replace(
            share,
            path=str(PurePosixPath(share.path)),
            fileid=share.fileid if FILEID in modules else None,
            options={},
            replaces_section=True,
        )
        plain = [each for each in share.modules if each not in ("acl_xattr", "streams_xattr")]
        for each in (
            replace(share, acls=True, modules=plain),
            replace(share, acls=False),
            replace(share, acls=False, modules=modules, global_modules=False),
        ):
            if self._effective_modules(rendered := self.render(each)) == modules:
                texts = {p: section.get(p, DEFAULT) for p in {**rendered, **section}}
                differing = [
                    p for p in texts if _normalized(p, rendered.get(p)) != _normalized(p, section.get(p))
                ]
                return replace(
                    each, options={p: texts[p] for p in differing if entries.is_option(p, texts[p])}
                )
        raise InvalidArgument(f"the module that does the I/O has to be the last of its '{MODULES}'")

    def plan(self, *, is_leader: bool) -> Plan:
        """Write the entries that are not settled. Of the others, only `vfs objects` and `_derived` change.

        is_leader: [global] may differ between the nodes, so only one of them may pass on its lists.
        """
        plan, document = Plan(), self._document
        for key in document.keys(Share):
            share, section = document.value(key), self._managed(key)
            wanted: dict[str, str | None] = {}
            if not isinstance(share, Share):
                plan.deletions += [self._names[key]] if section else []
            elif document.entries[key].is_settled:
                if section:
                    wanted = self._renewed_modules(share, section, is_leader=is_leader)
                    renewed = self._renewed(share, section)
                    wanted |= renewed if is_leader or "veto files" not in renewed else {}
            elif key in self._names and not section:
                plan.refused[key] = "a share with this name was made by hand"
            else:
                wanted = self._differences(share)
            update = {name: value for name, value in wanted.items() if section.get(name) != value}
            if update and isinstance(share, Share):
                plan.updates[self._names.get(key, share.name)] = update
        return plan

    def _settled(self) -> dict[str, Share]:
        shares = {entries.key_of(each): each for each in self._document.values(Share)}
        return {key: each for key, each in shares.items() if self._document.entries[key].is_settled}

    def _managed(self, key: str) -> Section:
        section = self._sections[self._names[key]] if key in self._names else {}
        entry = self._document.entries.get(key)
        is_adopted = entry and not entry.is_settled and (entry.wanted or {}).get("replaces_section")
        return section if section.get(MANAGED) == "yes" or is_adopted else {}

    def _differences(self, share: Share) -> dict[str, str | None]:
        """What to set in the share's section, or to delete, so that it is as rendered."""
        wanted, section = self.render(share), self._managed(entries.key_of(share))
        return {
            name: wanted.get(name)
            for name in {**wanted, **section}
            if _normalized(name, wanted.get(name)) != _normalized(name, section.get(name))
            and not self._is_foreign(share, name)
        }

    def _edits(self, share: Share) -> dict[str, str]:
        """The parameters that were changed by hand, with their values."""
        section = self._managed(entries.key_of(share))
        ours = {MODULES} if _has_computed_modules(section) else set()
        if not (
            share.valid_users or section.get(_USERS) or self._defaults.get(_USERS) or share.identity == HOMES
        ):
            ours.add(_USERS)  # Release 0.3 leaves an empty list behind.
        ours |= self._renewed(share, section).keys()
        return {
            name: section.get(name, DEFAULT)
            for name in self._differences(share)
            if name not in ours and not name.startswith("ctdbpy:")
        }

    def _is_foreign(self, share: Share, name: str) -> bool:
        """Whether a parameter belongs to the share's continuous availability, or is its list of includes."""
        if name in CONTINUOUS_SHARE and (continuous := self._document.find(Continuous(share.name))):
            return continuous.is_on or name not in (share.options or {})
        return name == "include" or name.startswith("ctdbpy:previous ")

    def _options(self, share: Share) -> dict[str, str]:
        """Its options. An older release stores none: they are what its marks do not account for."""
        if share.options is not None or not (section := self._managed(entries.key_of(share))):
            return share.options or {}
        last = {name.removeprefix(_LAST): text for name, text in section.items() if name.startswith(_LAST)}
        purposes = _purpose_parameters(share)
        if share.acls is None and not purposes:
            last = {}  # A still older release has dropped the fields, but not what they have set.
        written = {
            **_BASE,
            **last,
            **(share.fileid or {}),
            **_marked(section),
        }
        if section.get(_USERS) == "" and (share.identity == HOMES or not self._defaults.get(_USERS)):
            written[_USERS] = ""
        return {
            name: section.get(name, DEFAULT)
            for name in {**written, **section}
            if _normalized(name, section.get(name)) != _normalized(name, written.get(name))
            and purposes.get(name) == last.get(name)
            and entries.is_option(name, section.get(name, DEFAULT))
            and not self._is_foreign(share, name)
        }

    def _is_exported(self, share: Share) -> bool:
        """An SMB client with an oplock or a lease hides its locks and writes from NFS clients."""
        shared = f"{share.path}/"
        exported = (f"{each.path}/" for each in self._exports if not (each.read_only and share.read_only))
        return not share.client and any(shared.startswith(e) or e.startswith(shared) for e in exported)

    def _derived(self, share: Share, options: Collection[str]) -> dict[str, str]:
        """The parameters that can change without the share's entry, and their marks."""
        found: dict[str, str] = {}
        if "oplocks" not in options and self._is_exported(share):
            found |= {"oplocks": "no", DERIVED["oplocks"]: "yes"}
        if "veto files" not in options and share.snapshots:
            # Ceph lets each writer rename a snapshot.
            text = f"{self._defaults.get('veto files', '').rstrip('/')}/{snapshots.DIRECTORY}/"
            found |= {"veto files": text, DERIVED["veto files"]: text}
        if self._document.is_changing_file_ids(share):
            found |= {"available": "no", DERIVED["available"]: "yes"}
        return found

    def _renewed(self, share: Share, section: Section) -> dict[str, str | None]:
        """The changes of `_derived`. A value that was set by hand stays."""
        options, ours = share.options or {}, _marked(section)
        wanted = self._derived(share, options)
        found: dict[str, str | None] = {}
        for name, mark in DERIVED.items():
            is_ours = section[name] == ours.get(name) if name in section else name in wanted
            if is_ours and section.get(name) != wanted.get(name):
                own = options.get(name, DEFAULT)
                found |= {name: wanted.get(name, None if own == DEFAULT else own), mark: wanted.get(mark)}
        return found

    def _modules(self, share: Share) -> dict[str, str | None]:
        inherited = self._inherited if share.global_modules else []
        modules = [each for each in inherited if each not in share.all_modules] + share.all_modules
        if share.client:
            return dict.fromkeys((MODULES, _COMPUTED_DIRECT), " ".join(modules)) | {_COMPUTED: None}
        if share.fileid is not None and FILEID not in modules:
            modules.append(FILEID)
        if not share.global_modules:
            # Without the mark, an older release does not add them either.
            return {MODULES: " ".join(modules), _COMPUTED: None}
        return dict.fromkeys(
            (MODULES, _COMPUTED), None if modules == self._global_modules else " ".join(modules)
        )

    def _client_parameters(self, share: Share) -> dict[str, str]:
        """What smbd needs for a share without a mount, unless [global] has it."""
        defaults = {name.lower(): text for name, text in self._defaults.items()}
        found = {
            n: text
            for n, text in _CEPH_NEW_DEFAULTS.items()
            if share.client == CEPH_NEW and n not in defaults
        }
        if share.client and defaults.get("kernel share modes", "no").lower() != "no":
            found["kernel share modes"] = "no"
        if share.primary_group:
            found["force group"] = f"+{share.primary_group}"  # The plus leaves other users as they are.
        return found

    def _renewed_modules(self, share: Share, section: Section, *, is_leader: bool) -> dict[str, str | None]:
        if _has_computed_modules(section):
            return self._modules(share) if is_leader else {}
        # The administrator's list stays. But without fileid the nodes would not see each other's locks.
        modules = self._effective_modules(section)
        is_safe = share.fileid is None or share.client or FILEID in modules
        return {} if is_safe else {MODULES: " ".join([*modules, FILEID])}

    def _effective_modules(self, section: Section) -> list[str]:
        return split_list(section[MODULES]) if MODULES in section else self._global_modules

    def _to_share(self, name: str, section: Section) -> Share:
        def is_set(parameter: str) -> bool:
            text = section.get(parameter, self._defaults.get(parameter, "yes"))
            return text.lower() in ("yes", "true", "on", "1")

        modules = self._effective_modules(section)
        fileid = {key: value for key, value in section.items() if key.startswith(f"{FILEID}:")}
        # A client of [global] was never that of a managed share.
        is_direct = _COMPUTED_DIRECT in section
        own = [each for each in modules if each != FILEID and (is_direct or not is_remote_module(each))]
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
            fileid=fileid if (fileid or FILEID in modules) and not is_direct else None,
        )


def describe_drift(share: Share, names: list[str]) -> str:
    """What was done by hand to a share, as the end of a sentence."""
    kept = f" ({FILEID} is kept in it)" if MODULES in names and share.fileid is not None else ""
    return f"changed in {', '.join(map(repr, names))}{kept}" if names else "removed"


def inherit_options(new: Share, old: Share, *, sets_readers: bool = False) -> Share:
    """`new` with the options of `old`, except those that would override what is changed."""
    before, after = _purpose_parameters(old), _purpose_parameters(new)
    changed = {name for name in before | after if before.get(name) != after.get(name)}
    changed |= {"read list"} if sets_readers else set()
    changed |= {_USERS} if new.valid_users else set()
    return replace(
        new, options=old.options and {n: text for n, text in old.options.items() if n not in changed}
    )


def overriding_option(new: Share, old: Share | None) -> str:
    """An option that would let users write whom this change makes readers, or ""."""
    options, readers = new.options or {}, set(new.read).difference(old.read if old else ())
    if old and "read list" in options and not readers <= set(split_list(options["read list"])):
        return "read list"
    writers = set(split_list(options.get("write list", ""))).difference(new.write)
    return "write list" if old and readers & writers else ""


def _has_computed_modules(section: Section) -> bool:
    return section.get(MODULES) == section.get(_COMPUTED, section.get(_COMPUTED_DIRECT))


def _marked(section: Section) -> dict[str, str]:
    """The derived parameters as they were last written. A mark has the value, or "yes" for "no"."""
    return {
        name: "no" if section[mark] == "yes" else section[mark]
        for name, mark in DERIVED.items()
        if mark in section
    }


def _normalized(name: str, text: str | None) -> object:
    if text is None:
        return "" if name == "comment" else None
    if name == _USERS or name in _LISTS:
        return set(split_list(text))
    if name in ("path", "comment"):
        return text.replace('"', "")
    return _BOOLEANS.get(text.lower(), text)


def _purpose_parameters(share: Share) -> dict[str, str]:
    """Source: smb.conf(5), vfs_fruit(8), vfs_full_audit(8) and vfs_shadow_copy2(8)."""
    found = {}
    if share.read:
        found["read list"] = join_list(share.read)
    if share.read and not share.read_only and (writers := [*share.write, *filter(None, [share.admins])]):
        # For users who are readers, too. It would override `read only`.
        found["write list"] = join_list(writers)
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
