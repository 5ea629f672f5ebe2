# SPDX-License-Identifier: GPL-3.0-or-later
"""Managed shares as sections of Samba's registry: from a share to its parameters, and back.

`RegistryShares.render` gives all parameters of a share. Whatever else its section has is drift. `vfs objects`
is computed: the modules of [global], the share's own, and `fileid` or the client of its file system.

A *mark* is a parameter that begins with "ctdbpy:". Samba stores it, and ignores it. Most marks repeat a
computed value, so that a value that differs is known to be the administrator's.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from ctdbpy.errors import InvalidArgument
from ctdbpy.nas.access.model.user_lists import PARAMETERS
from ctdbpy.nas.core.ports import Sections
from ctdbpy.nas.core.state import DesiredState, Phase
from ctdbpy.nas.core.value import Value
from ctdbpy.nas.kinds.export.model import Export
from ctdbpy.nas.kinds.share import identities
from ctdbpy.nas.kinds.share.handles import Continuous
from ctdbpy.nas.kinds.share.model import (
    DEFAULT,
    FIELD_PARAMETERS,
    HOMES,
    Share,
    is_option,
    option_name,
    with_lower_names,
)
from ctdbpy.servers.facts.locations import CEPH_NEW
from ctdbpy.servers.smb.smb_conf import (
    CONTINUOUS,
    CONTINUOUS_SHARE,
    FILEID,
    MANAGED,
    MODULES,
    PREVIOUS,
    SEARCH_ASKS,
    SYNCED_WRITES,
    UNSET,
    is_remote_module,
    join_list,
    named_list,
    split_list,
)
from ctdbpy.servers.storage import snapshot_schedule

_MARK: Final = "ctdbpy:"
#: The value that was last computed for MODULES. Any other one was set by hand.
_COMPUTED: Final = "ctdbpy:vfs objects"
#: The same for a share without a mount. An older release takes its list for one by hand, and keeps the order.
_COMPUTED_DIRECT: Final = "ctdbpy:direct vfs objects"
#: Unlike vfs_ceph, vfs_ceph_new has no usable defaults.
_CEPH_NEW_DEFAULTS: Final = {"ceph_new:user_id": "admin", "ceph_new:config_file": "/etc/ceph/ceph.conf"}
#: Release 0.3 tells by these marks what was set by hand. This prefix and the name of one of
#: `Share.purpose_parameters` keep its computed value.
_LAST: Final = "ctdbpy:last "
#: The parameters of `_derived`, each with the mark that says that it was not set by hand.
DERIVED: Final = {"oplocks": "ctdbpy:exported", "veto files": "ctdbpy:vetoed", "available": "ctdbpy:closed"}
#: The values of these repeat a list of [global].
_FROM_GLOBAL: Final = (MODULES, _COMPUTED, _COMPUTED_DIRECT, "veto files", DERIVED["veto files"])
_BASE: Final = {"guest ok": "no", "inherit permissions": "yes", SEARCH_ASKS: "no"}
#: testparm prints these beside the parameters that they have brought in.
_EXPANDED: Final = ("include", "copy")
_USERS: Final = "valid users"
_LISTS: Final = (_USERS, "read list", "write list")
_BOOLEANS: Final = {"true": "yes", "on": "yes", "yes": "yes", "false": "no", "off": "no", "no": "no"}

Section = Mapping[str, str]
#: New values of parameters. None deletes one.
Update = dict[str, str | None]


@dataclass(slots=True)
class RegistryPlan:
    """What to do with the registry.

    Attributes:
        updates, deletions: By the names of the sections.
        refused: By key, why a share cannot be written.
    """

    updates: dict[str, Update] = field(default_factory=dict)
    deletions: list[str] = field(default_factory=list)
    refused: dict[str, str] = field(default_factory=dict)

    @property
    def is_empty(self) -> bool:
        return not (self.updates or self.deletions or self.refused)

    def take_updates(self, keys: Collection[str]) -> dict[str, Update]:
        """Remove the updates of these entries from the plan, and return them."""
        return {name: self.updates.pop(name) for name in list(self.updates) if Share.key_for(name) in keys}


class RegistryShares:
    """The sections of the registry beside the document. defaults: this node's [global]."""

    def __init__(self, document: DesiredState, sections: Sections, defaults: Section) -> None:
        self.document = document
        self._exports = document.values(Export)
        #: By key, the name of each section as the registry spells it, and its parameters.
        self._names: dict[str, str] = {}
        self._sections: dict[str, Section] = {}
        for name, section in sections.items():
            if name != "global":
                self._names[Share.key_for(name)] = name
                self._sections[Share.key_for(name)] = with_lower_names(section)
        self._defaults = with_lower_names(defaults)
        self._global_modules = split_list(defaults.get(MODULES, ""))
        # Only a share's own modules decide whether its path is one of the host.
        self._inherited = _without_clients(self._global_modules)

    # -- from the document to the registry -------------------------------------------------------

    def render(self, share: Share) -> dict[str, str]:
        """The parameters of a share's section, and its marks. A later line here overrides an earlier one."""
        found: Update = {
            **_BASE,
            MANAGED: "yes",
            "path": share.samba_path,
            "comment": share.comment,
            "read only": _yes_or_no(share.read_only),
            "browseable": _yes_or_no(share.browseable),
        }
        if share.identity == HOMES:
            found[_USERS] = ""  # Otherwise that of Debian's [homes] would apply.
        for name, text in share.purpose_parameters.items():
            found[name] = found[_LAST + name] = text
        found.update(share.fileid or {})
        found.update(self._modules(share))
        found.update(self._client_parameters(share))
        options = self._options(share)
        for name, text in options.items():
            found[name] = _unless_default(text)
        found.update(self._derived(share, options))
        if share.valid_users:
            found[_USERS] = join_list(share.valid_users)
        return identities.with_sids(share, {name: text for name, text in found.items() if text is not None})

    def plan(self, *, is_leader: bool) -> RegistryPlan:
        """Write the entries that are not settled. Of the others, only `vfs objects` and `_derived` change.

        is_leader: [global] may differ between the nodes, so only one of them may pass on its lists.
        """
        plan = RegistryPlan()
        for key in self.document.keys(Share):
            share = self.document.at(Share, key)
            section = self._managed(key)
            if share is None:
                if section:
                    plan.deletions.append(self._names[key])
                continue
            wanted: Update = {}
            if self.document.entries[key].is_settled:
                wanted = self._upkeep(share, section, is_leader=is_leader)
            elif key in self._names and not section:
                plan.refused[key] = "a share with this name was made by hand"
            else:
                wanted = self._differences(share)
            update = {name: text for name, text in wanted.items() if section.get(name) != text}
            if update:
                plan.updates[self._names.get(key, share.name)] = update
        return plan

    def plan_final(self, *, knows_defaults: bool) -> RegistryPlan:
        """Write only the removals and rollbacks, for a Samba that rejects its configuration.

        Without [global], this adds no parameter, and leaves those that depend on it. `plan` does the rest.
        """
        plan = self.plan(is_leader=False)
        final = {key for key, entry in self.document.entries.items() if entry.phase == Phase.FINAL}
        updates = plan.take_updates(final)
        if not knows_defaults:
            for name, update in updates.items():
                present = self._managed(Share.key_for(name)).keys() - _FROM_GLOBAL
                updates[name] = {each: text for each, text in update.items() if each in present}
        return RegistryPlan(updates, plan.deletions)

    def _differences(self, share: Share) -> Update:
        """What to set in the share's section, or to delete, so that it is as rendered."""
        wanted = self.render(share)
        section = self._managed(share.key)
        names = _differing(wanted, section)
        update = {name: wanted.get(name) for name in names if not self._is_foreign(share, name)}
        for name in SYNCED_WRITES:
            if _LAST + name in update and PREVIOUS + name in section:
                # The share is continuous. It gets this value when that is turned off.
                update[PREVIOUS + name] = wanted.get(name, UNSET)
        return update

    def _upkeep(self, share: Share, section: Section, *, is_leader: bool) -> Update:
        """What changes in a settled share, because [global] or another entry has changed."""
        if not section:
            return {}  # It was removed by hand, which `drift` reports.
        wanted = self._renewed_modules(share, section, is_leader=is_leader)
        renewed = self._renewed(share, section)
        if is_leader or "veto files" not in renewed:
            wanted |= renewed
        return wanted

    def _derived(self, share: Share, options: Collection[str]) -> dict[str, str]:
        """The parameters that can change without the share's entry, and their marks."""
        found: dict[str, str] = {}
        if "oplocks" not in options and self._is_exported(share):
            # An SMB client with an oplock or a lease hides its locks and writes from NFS clients.
            found |= {"oplocks": "no", DERIVED["oplocks"]: "yes"}
        if "veto files" not in options and share.snapshots:
            # Ceph lets each writer rename a snapshot.
            text = f"{self._defaults.get('veto files', '').rstrip('/')}/{snapshot_schedule.DIRECTORY}/"
            found |= {"veto files": text, DERIVED["veto files"]: text}
        if self.document.is_closing(share):
            found |= {"available": "no", DERIVED["available"]: "yes"}
        return found

    def _is_exported(self, share: Share) -> bool:
        """Whether an export has files of the share, and the clients of either may write."""
        if share.client:
            return False
        shared = f"{share.path}/"
        for export in self._exports:
            exported = f"{export.path}/"
            has_writers = not (export.read_only and share.read_only)
            if has_writers and (shared.startswith(exported) or exported.startswith(shared)):
                return True
        return False

    def _renewed(self, share: Share, section: Section) -> Update:
        """The changes of `_derived`. A value that was set by hand stays."""
        options = share.options or {}
        written = _marked(section)
        wanted = self._derived(share, options)
        found: Update = {}
        for name, mark in DERIVED.items():
            is_ours = name not in section or section[name] == written.get(name)
            if is_ours and section.get(name) != wanted.get(name):
                found[name] = wanted.get(name, _unless_default(options.get(name, DEFAULT)))
                found[mark] = wanted.get(mark)
        return found

    def _modules(self, share: Share) -> Update:
        """The share's `vfs objects`, and its marks."""
        modules = share.all_modules
        if share.global_modules:
            modules = _without(self._inherited, modules) + modules
        if not share.client and share.fileid is not None and FILEID not in modules:
            modules.append(FILEID)
        text = " ".join(modules)
        if share.client:
            return {MODULES: text, _COMPUTED_DIRECT: text, _COMPUTED: None}
        if not share.global_modules:
            # Without the mark, an older release does not add them either.
            return {MODULES: text, _COMPUTED: None}
        if modules == self._global_modules:
            return {MODULES: None, _COMPUTED: None}
        return {MODULES: text, _COMPUTED: text}

    def _renewed_modules(self, share: Share, section: Section, *, is_leader: bool) -> Update:
        """The change of a settled share's `vfs objects`, after one of [global] or by hand."""
        if _has_computed_modules(section):
            return self._modules(share) if is_leader else {}
        # The administrator's list stays. But without fileid the nodes would not see each other's locks.
        modules = self._effective_modules(section)
        if share.fileid is None or share.client or FILEID in modules:
            return {}
        return {MODULES: " ".join([*modules, FILEID])}

    def _client_parameters(self, share: Share) -> dict[str, str]:
        """What smbd needs for a share without a mount, unless [global] has it."""
        found = {}
        if share.client == CEPH_NEW:
            for name in _without(_CEPH_NEW_DEFAULTS, self._defaults):
                found[name] = _CEPH_NEW_DEFAULTS[name]
        if share.client and self._defaults.get("kernel share modes", "no").lower() != "no":
            found["kernel share modes"] = "no"
        if share.primary_group:
            found["force group"] = f"+{share.primary_group}"  # The plus leaves other users as they are.
        return found

    # -- drift -----------------------------------------------------------------------------------

    def drift(self) -> dict[str, list[str]]:
        """By the key of each settled share that differs: in which parameters. Empty if it is gone."""
        found: dict[str, list[str]] = {}
        for share in self._settled():
            if not self._managed(share.key):
                found[share.key] = []
                continue
            edits = self._edits(share)
            if edits:
                found[share.key] = sorted(edits)
        return found

    def with_drift(self, keys: Collection[str]) -> dict[str, Value]:
        """Those of these shares that were changed by hand, as they are served."""
        drift = self.drift()
        return {
            each.key: self.as_served(each)
            for each in self._settled()
            if each.key in keys and drift.get(each.key)
        }

    def with_options(self, further: Collection[str] = ()) -> dict[str, Value]:
        """The shares of older releases, with their edits by hand as options.

        further: the keys of shares that also get the parameters that were added by hand since.
        """
        found: dict[str, Value] = {}
        for share in self._settled():
            options = dict(self._options(share))
            if share.key in further and self._managed(share.key):
                edits = self._edits(share)
                for name in _without(edits, {*self.render(share), *FIELD_PARAMETERS, *options}):
                    options[name] = edits[name]
            if options != share.options:
                found[share.key] = replace(share, options=options)
        return found

    def updated(self, update: Callable[[Share], Share]) -> dict[str, Value]:
        """The settled shares that a function changes.

        One with drift waits for the command that settles that. Writing it now would undo the edits by hand,
        and keeping them would make them wanted.
        """
        found: dict[str, Value] = {}
        for share in self._settled():
            new = update(share)
            if new != share and self._managed(share.key) and not self._edits(share):
                found[share.key] = new
        return found

    def as_served(self, share: Share) -> Share:
        """The share with all its drift in its fields and options."""
        section = self._managed(share.key)
        if not section:
            return share
        edits = self._edits(share)
        section = _with_names(section)
        served = self._to_share(share.name, section)
        fields = {each: getattr(served, each) for name, each in FIELD_PARAMETERS.items() if name in edits}
        if _USERS in edits:
            fields |= _lists_within(share, served.allow)
        bare = replace(share, **fields, options={})

        old_options = self._options(share)
        options = {name: old_options[name] for name in _without(old_options, edits)}
        options |= _as_options(self._edits(bare), section)
        if "write list" not in edits and "write list" not in old_options:
            options.pop("write list", None)  # As an option, it would outlast a later `read only`.
        return replace(bare, options=options)

    def _edits(self, share: Share) -> dict[str, str]:
        """The parameters that were changed by hand, with their values."""
        section = self._managed(share.key)
        ours = set(self._renewed(share, section))
        if _has_computed_modules(section):
            ours.add(MODULES)
        has_users = share.valid_users or section.get(_USERS) or self._defaults.get(_USERS)
        if not has_users and share.identity != HOMES:
            ours.add(_USERS)  # Release 0.3 leaves an empty list behind.
        names = _without(self._differences(share), ours)
        return {name: section.get(name, DEFAULT) for name in names if not name.startswith(_MARK)}

    def _is_foreign(self, share: Share, name: str) -> bool:
        """Whether a parameter belongs to the share's continuous availability, or is its list of includes."""
        if name in SYNCED_WRITES and self._decides_syncing(share):
            return False
        continuous = self.document.get(Continuous, share.name)
        if continuous is not None and name in CONTINUOUS_SHARE:
            return continuous.is_on or name not in (share.options or {})
        return name == "include" or name.startswith(PREVIOUS)

    def _decides_syncing(self, share: Share) -> bool:
        """Whether the share writes through, or ends that now and has no persistent handles that need it."""
        if share.write_through:
            return True
        section = self._managed(share.key)
        has_marks = all(_LAST + name in section for name in SYNCED_WRITES)
        return has_marks and section.get(CONTINUOUS) != "yes"

    # -- from sections to shares -----------------------------------------------------------------

    def unknown(self) -> dict[str, Value]:
        """The managed shares that the document lacks: those of an older release or a restored registry."""
        found: dict[str, Value] = {}
        for key, name in self._names.items():
            section = self._managed(key)
            if section and key not in self.document.entries:
                found[key] = self._to_share(name, _with_names(section))
                if section.get(CONTINUOUS, section.get("durable handles")) == "yes":
                    found[Continuous.key_for(name)] = Continuous(name)
        return found

    def from_section(self, name: str, printed: Section) -> Share:
        """The share with the settings that testparm prints for a section. Raises InvalidArgument."""
        section = {"path": self._defaults.get("path", ""), "comment": self._defaults.get("comment", "")}
        for parameter in _without(printed, _EXPANDED):
            section[option_name(parameter)] = printed[parameter]
        share = self._to_share(name, section)
        if not share.path.startswith("/") or "%" in share.path:
            raise InvalidArgument("its path is not one fixed directory")
        share = replace(share, path=_plain_path(share.path), options={}, replaces_section=True)
        modules = self._effective_modules(section)
        if FILEID not in modules:
            share = replace(share, fileid=None)

        # Take the plainest form that gives the same modules in the same order.
        for candidate in (
            replace(share, acls=True, modules=_without(share.modules, ("acl_xattr", "streams_xattr"))),
            replace(share, acls=False),
            replace(share, acls=False, modules=modules, global_modules=False),
        ):
            rendered = self.render(candidate)
            if self._effective_modules(rendered) == modules:
                return replace(candidate, options=_as_options(_differing(rendered, section), section))
        raise InvalidArgument(f"the module that does the I/O has to be the last of its '{MODULES}'")

    def _options(self, share: Share) -> dict[str, str]:
        """Its options. An older release stores none: they are what its marks do not account for."""
        section = self._managed(share.key)
        if share.options is not None or not section:
            return share.options or {}
        purposes = share.purpose_parameters
        last = {name.removeprefix(_LAST): text for name, text in section.items() if name.startswith(_LAST)}
        if share.acls is None and not purposes:
            last = {}  # A still older release has dropped the fields, but not what they have set.
        written = {**_BASE, **last, **(share.fileid or {}), **_marked(section)}
        if section.get(_USERS) == "" and (share.identity == HOMES or not self._defaults.get(_USERS)):
            written[_USERS] = ""
        edited = []
        for name in _differing(written, section):
            if purposes.get(name) == last.get(name) and not self._is_foreign(share, name):
                edited.append(name)
        return _as_options(edited, section)

    def _to_share(self, name: str, section: Section) -> Share:
        """A share with the parameters of a section that it has fields for."""
        modules = self._effective_modules(section)
        own = _without(modules, [FILEID])
        fileid = None
        if _COMPUTED_DIRECT not in section:
            # A client of [global] was never that of a managed share.
            own = _without_clients(own)
            parameters = {key: text for key, text in section.items() if key.startswith(f"{FILEID}:")}
            if parameters or FILEID in modules:
                fileid = parameters
        # If its modules are mixed with those of [global], the order is the administrator's.
        inherited = _without(self._inherited, [FILEID])
        if own[: len(inherited)] == inherited:
            own = own[len(inherited) :]
        return Share(
            name,
            section.get("path", "").replace('"', ""),
            comment=section.get("comment", ""),
            read_only=self._is_set(section, "read only"),
            browseable=self._is_set(section, "browseable"),
            allow=split_list(section.get(_USERS, "")),
            modules=own,
            fileid=fileid,
        )

    def _is_set(self, section: Section, parameter: str) -> bool:
        """The value of a parameter whose default is yes."""
        text = section.get(parameter, self._defaults.get(parameter, "yes"))
        return text.lower() in ("yes", "true", "on", "1")

    def _effective_modules(self, section: Section) -> list[str]:
        """The modules that smbd loads. A section's list replaces that of [global], and does not add to it."""
        return split_list(section[MODULES]) if MODULES in section else self._global_modules

    def _settled(self) -> list[Share]:
        """The shares whose sections have to be as rendered. Any other may be half written."""
        return [each for each in self.document.values(Share) if self.document.entries[each.key].is_settled]

    def _managed(self, key: str) -> Section:
        """The section of an entry. Empty if there is none, or if it was made by hand and is not adopted."""
        section = self._sections.get(key, {})
        entry = self.document.entries.get(key)
        is_adopted = entry and not entry.is_settled and (entry.wanted or {}).get("replaces_section")
        if section.get(MANAGED) == "yes" or is_adopted:
            return section
        return {}


def describe_drift(share: Share, names: list[str]) -> str:
    """What was done by hand to a share, as the end of a sentence."""
    if not names:
        return "removed"
    text = f"changed in {', '.join(map(repr, names))}"
    if MODULES in names and share.fileid is not None:
        text += f" ({FILEID} is kept in it)"
    return text


def _with_names(section: Section) -> Section:
    """A section with the names that the SIDs in its lists stand for."""
    found = dict(section)
    for name in PARAMETERS.keys() & section.keys():
        if (entries := named_list(section, section[name])) != split_list(section[name]):
            found[name] = join_list(entries)
    return found


def _lists_within(share: Share, valid_users: list[str]) -> dict[str, Any]:
    """The fields that give a share this `valid users`."""
    lost = share.grantees.difference(valid_users)
    read = _without(share.read, lost)
    write = _without(share.write, lost)
    admins = share.admins
    implied = {*read, *write}
    if implied:
        implied.add(admins)
        if admins not in valid_users:
            admins = ""
    # A writer must not end up in `allow`, or could still connect after being taken out.
    allow = _without(valid_users, implied.difference(share.allow))
    return {"read": read, "write": write, "allow": allow, "admins": admins}


def _as_options(names: Iterable[str], section: Section) -> dict[str, str]:
    """The options that give these parameters the values of a section, as far as they can be options."""
    options = {}
    for name in names:
        text = section.get(name, DEFAULT)
        if is_option(name, text):
            options[name] = text
    return options


def _differing(one: Section, other: Section) -> list[str]:
    """The parameters that mean different things in two sections."""
    names = {**one, **other}
    return [name for name in names if _normalized(name, one.get(name)) != _normalized(name, other.get(name))]


def _normalized(name: str, text: str | None) -> object:
    """A value in a form that is the same for all its spellings."""
    if name == "comment":
        text = text or ""
    if text is None:
        return None
    if name in _LISTS:
        return set(split_list(text))
    if name in ("path", "comment"):
        return text.replace('"', "")
    return _BOOLEANS.get(text.lower(), text)


def _has_computed_modules(section: Section) -> bool:
    """Whether `vfs objects` is still as a node has written it."""
    return section.get(MODULES) == section.get(_COMPUTED, section.get(_COMPUTED_DIRECT))


def _marked(section: Section) -> dict[str, str]:
    """The derived parameters as they were last written. A mark has the value, or "yes" for "no"."""
    found = {}
    for name, mark in DERIVED.items():
        if mark in section:
            found[name] = "no" if section[mark] == "yes" else section[mark]
    return found


def _plain_path(path: str) -> str:
    """An absolute path without needless slashes and dots. A ".." stays, because it may follow a link."""
    return "/" + "/".join(_without(path.split("/"), ("", ".")))


def _without(items: Iterable[str], unwanted: Collection[str]) -> list[str]:
    return [each for each in items if each not in unwanted]


def _without_clients(modules: Iterable[str]) -> list[str]:
    return [each for each in modules if not is_remote_module(each)]


def _unless_default(text: str) -> str | None:
    """The value of an option for the registry; None if the option leaves it to [global]."""
    return None if text == DEFAULT else text


def _yes_or_no(is_set: bool) -> str:
    return "yes" if is_set else "no"
