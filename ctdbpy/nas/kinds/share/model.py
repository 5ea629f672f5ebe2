# SPDX-License-Identifier: GPL-3.0-or-later
"""An SMB share as a value of the document, and the text that Samba would misread in one.

smbd runs as root, and expands variables and runs commands from its configuration. So `check` refuses text
that would mean more to Samba than it says. It accepts what an earlier value has already, so that a share that
was adopted with such text can still be changed.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, NoReturn

from ctdbpy.errors import InvalidArgument
from ctdbpy.nas.core.needs import Needs
from ctdbpy.nas.core.value import SAMBA, ServedDirectory, names_of_set
from ctdbpy.servers.facts.directories import normalize, reject_control_characters
from ctdbpy.servers.facts.locations import (
    CEPH,
    CEPH_NEW,
    DIRECT_MODULES,
    DirectLocation,
    direct_module,
    from_parameters,
)
from ctdbpy.servers.smb.smb_conf import RESERVED, SYNCED_WRITES, join_list, programs_of
from ctdbpy.servers.storage import snapshot_schedule

#: Samba offers a share of this name to each user under the user's own name.
HOMES: Final = "homes"
#: Samba's parameters that a share has fields for.
FIELD_PARAMETERS: Final = {
    "path": "path",
    "comment": "comment",
    "read only": "read_only",
    "browseable": "browseable",
    "valid users": "allow",
    "vfs objects": "modules",
}
#: An option with this value leaves a parameter to [global] that would otherwise be set.
DEFAULT: Final = "(default)"

#: Samba's INVALID_SHARENAME_CHARS, and the brackets of a section.
_NOT_IN_NAMES: Final = '%<>*?|/\\+=;:",[]'
#: These modules do the I/O themselves, so those after them would not see it. Source: vfs_io_uring(8).
_LAST_MODULES: Final = ("io_uring", *DIRECT_MODULES)
#: A share is more open without one of these options.
_RESTRICTIONS: Final = frozenset({"hosts allow", "hosts deny", "invalid users", "read list"})
_AVAILABLE: Final = "available"
_NAME_MAX: Final = 80
_COMMENT_MAX: Final = 256
_VARIABLE: Final = re.compile(r"%[A-Za-z$]")


@dataclass(frozen=True, slots=True)
class Share(ServedDirectory):
    """An SMB share.

    Attributes:
        allow, read, write: Users and @groups.
        modules: Its own VFS modules. With `ceph` or `ceph_new` among them, smbd needs no mount, and `path`
            is one inside CephFS.
        fileid: The parameters of that module, None to go without it. The plan finds them out.
        acls: It keeps Windows ACLs and streams. None if it was added before there was a choice, and keeps
            none. For a new share, None leaves the choice to the plan.
        admins: The SID of Domain Admins, if they own its permissions.
        homes: Each user gets a directory of their own below `path`.
        write_through: smbd acknowledges a write only when the file system has stored it. None: nobody has
            chosen yet, and it does not; see `with_cluster_defaults`.
        options: Further parameters of Samba. None if it is of an older release: only the registry has them.
        primary_group: Its members get this as their primary group, because vfs_ceph knows no others.
        global_modules: It has those of [global], too. Otherwise `modules` may also say where fileid stands.
        replaces_section: It was adopted, so a section with its name that was made by hand gives way to it.
        variables: Its comment and `allow` may have Samba's variables, as those of an adopted share can.
        sids: By each name of a domain's account in its lists, in lower case, its SID. See `identities`.
    """

    KIND = "share"
    #: Samba's time to store and to load shares grows with the square of their number.
    LIMIT = 3000
    script = SAMBA

    name: str
    path: str
    comment: str = ""
    read_only: bool = False
    browseable: bool = True
    allow: list[str] = field(default_factory=list)
    modules: list[str] = field(default_factory=list)
    owner: str = ""
    group: str = ""
    fileid: dict[str, str] | None = None
    acls: bool | None = None
    read: list[str] = field(default_factory=list)
    write: list[str] = field(default_factory=list)
    admins: str = ""
    homes: bool = False
    macos: bool = False
    time_machine: bool = False
    audit: bool = False
    write_through: bool | None = None
    quota: int = 0
    snapshots: str = ""
    options: dict[str, str] | None = None
    primary_group: str = ""
    global_modules: bool = True
    replaces_section: bool = False
    variables: bool = False
    sids: dict[str, str] = field(default_factory=dict)

    @classmethod
    def key_for(cls, name: str) -> str:
        return f"{cls.KIND}/{canonical(name)}"

    @property
    def identity(self) -> str:
        return canonical(self.name)

    @property
    def label(self) -> str:
        return self.name

    def __str__(self) -> str:
        return f"the share {self.name!r}"

    # -- its directory ---------------------------------------------------------------------------

    @property
    def client(self) -> str:
        return direct_module(self.modules)

    @property
    def directory(self) -> str:
        """Its path, and without a mount also how smbd reaches that."""
        location = self.location({})
        if location is None:
            return self.path
        return f"{location.module}:{location.config_file}:{location.user}@{location}"

    def location(self, defaults: Mapping[str, str]) -> DirectLocation | None:
        """Where smbd reaches it; None if by the node's mount. defaults: the parameters of [global]."""
        if not self.client:
            return None
        values = with_lower_names(defaults)
        for name, text in (self.options or {}).items():
            if text != DEFAULT:
                values[name] = text
        return from_parameters(self.client, self.name, self.path, lambda name: values.get(name, ""))

    @property
    def grantees(self) -> set[str]:
        """The users and groups that get permissions on its directory."""
        return {*self.read, *self.write}

    @property
    def access(self) -> tuple[object, ...]:
        """The fields on which the permissions of its directory depend."""
        return bool(self.acls), self.read, self.write

    @property
    def storage_needs(self) -> list[str]:
        has_streams = self.acls or self.macos or self.time_machine
        return names_of_set(
            {"streams": has_streams, "acls": self.acls, "quota": self.quota, "snapshots": self.snapshots}
        )

    def needs(self) -> Needs:
        """Its directory, and the programs that its options have smbd run."""
        return Needs(
            directories=self.paths,
            files=programs_of((self.options or {}).items()),
            quotas=self.paths if self.quota else [],
        )

    # -- a move of its files ---------------------------------------------------------------------

    @property
    def trees(self) -> list[str]:
        """Of a path with Samba's variables, the part above these."""
        if "%" in self.path:
            return [posixpath.dirname(each.partition("%")[0]) for each in self.paths]
        return self.paths

    def closed(self) -> Share:
        return replace(self, options=(self.options or {}) | {_AVAILABLE: "no"})

    def reopened(self, present: Share | None) -> Share | None:
        """Keep the other settings that have changed while it was closed."""
        if present is None:
            return None
        options = dict(present.options or {})
        options.pop(_AVAILABLE, None)
        if self.options and _AVAILABLE in self.options:
            options[_AVAILABLE] = self.options[_AVAILABLE]
        return replace(present, options=options)

    def moved(self, new_path: Callable[[str], str]) -> Share:
        return replace(self, path=new_path(self.path))

    # -- its parameters --------------------------------------------------------------------------

    @property
    def samba_path(self) -> str:
        """Its parameter `path`. %u is the name of the user's account, whatever the client has called it."""
        if self.homes and "%" not in self.path:
            return f"{self.path}/%u"
        return self.path

    @property
    def valid_users(self) -> list[str]:
        """The users and groups that may connect; empty for all."""
        names = [*self.allow, *self.read, *self.write]
        if self.admins and self.grantees:
            names.append(self.admins)
        return list(dict.fromkeys(names))

    def sid_of(self, entry: str) -> str:
        """The SID that an entry of its lists stands for, or ""."""
        return self.sids.get(entry.casefold(), "")

    @property
    def all_modules(self) -> list[str]:
        """Its own modules, and those that its other fields need, in the order that these demand."""
        is_for_macs = self.macos or self.time_machine
        needed = {
            "full_audit": self.audit,
            "fruit": is_for_macs,
            "shadow_copy2": self.snapshots,
            "acl_xattr": self.acls,
            "streams_xattr": self.acls or is_for_macs,
        }
        implied = names_of_set(needed)
        modules = [each for each in self.modules if each not in implied] + implied
        return sorted(modules, key=lambda each: each in _LAST_MODULES)

    @property
    def purpose_parameters(self) -> dict[str, str]:
        """The parameters that its lists and purposes stand for.

        Source: smb.conf(5), vfs_fruit(8), vfs_full_audit(8) and vfs_shadow_copy2(8).
        """
        found = {}
        if self.read:
            found["read list"] = join_list(self.read)
            writers = list(filter(None, [*self.write, self.admins]))
            if writers and not self.read_only:
                # For users who are readers, too. It would override `read only`.
                found["write list"] = join_list(writers)
        if self.homes:
            found |= {"preexec": self._home_command(), "preexec close": "yes"}
        if self.macos or self.time_machine:
            found |= {"fruit:metadata": "stream", "fruit:veto_appledouble": "no"}
        if self.time_machine:
            found["fruit:time machine"] = "yes"
        if self.time_machine and self.quota:
            # Time Machine deletes old backups only when it sees that its disk is full.
            found["fruit:time machine max size"] = f"{self.quota * 4 // 5 >> 10}K"
        if self.audit:
            events = "connect create_file mkdirat renameat unlinkat fset_nt_acl"
            found |= {
                "full_audit:prefix": "%u|%I|%S",
                "full_audit:success": f"{events} disconnect",
                "full_audit:failure": events,
            }
        if self.write_through:
            found |= SYNCED_WRITES
        if self.snapshots:
            found |= {
                "shadow:snapdir": f"{self.path}/{snapshot_schedule.DIRECTORY}",
                "shadow:mountpoint": self.path,
                "shadow:basedir": self.path,
                "shadow:format": snapshot_schedule.NAME_FORMAT,
                # CephFS gives an old version the inode number of the file, so their locks would conflict.
                "shadow:fixinodes": "yes",
            }
        return found

    def with_cluster_defaults(self) -> Share:
        """The share for a cluster, where a client outlives its node and would not notice a lost write.

        An adopted share keeps its meaning, and so does one whose options turn syncing off.
        """
        if self.write_through is not None or self.replaces_section or self.options is None:
            return self
        if _against_syncing(self.options):
            return self
        return replace(self, write_through=True)

    def _home_command(self) -> str:
        """Creates a home. It runs as the user, who gets no directory that another one has prepared."""
        script = 'mkdir -m 700 "$0" 2>/dev/null || test -O "$0" -a ! -L "$0"'
        if self.identity == HOMES:
            # Refuses the name of another user. `valid users = %S` would also refuse O'Hara her own.
            script = f'case "$0" in *"$1") {script} ;; *) false ;; esac'
        # smbd escapes what a shell would interpret, except between single quotes.
        return f"sh -c '{script}' '%P' '%S'"

    # -- beside its earlier value ----------------------------------------------------------------

    def has_other_file_ids(self, old: Share | None) -> bool:
        """Whether clients of the two would not see each other's locks on the same files."""
        return old is not None and old.directory == self.directory and old.fileid != self.fileid

    def must_close_first(self, old: Share | None) -> bool:
        return self.has_other_file_ids(old)

    def added(self, attribute: str, old: Share | None) -> set[str]:
        """The items of one of its lists that `old` lacks."""
        items = set(getattr(self, attribute))
        if old is not None:
            items.difference_update(getattr(old, attribute))
        return items

    def new_options(self, old: Share | None) -> dict[str, str]:
        """The options that `old` lacks, or has with other values."""
        return _new_parameters(self.options, old.options if old else None)

    def completed(self, old: Share | None) -> Share:
        """Keep what the plan has found out. A file without `options` keeps those, too."""
        if old is None:
            return self
        share = replace(
            self,
            name=old.name,
            fileid=old.fileid,
            admins=old.admins,
            sids=old.sids,
            primary_group=old.primary_group,
            replaces_section=old.replaces_section,
        )
        if (self.comment, self.allow) == (old.comment, old.allow):
            share = replace(share, variables=old.variables)  # A dump adds this field.
        if self.acls in (None, bool(old.acls)):
            # A file that was written before shares had ACLs does not turn them on.
            share = replace(share, acls=old.acls)
        if self.write_through is None:
            share = replace(share, write_through=old.write_through)
        if self.options is None:
            share = inherit_options(share, old)
        return share

    def lost_protection(self, old: Share) -> str:
        if old.valid_users and not self.valid_users:
            return "would admit all users"
        lost = _RESTRICTIONS.intersection(old.options or ()).difference(self.options or ())
        if lost:
            return f"would lose its option {min(lost)!r}"
        return ""

    # -- checking --------------------------------------------------------------------------------

    def for_file(self) -> Share:
        uses_variables = _VARIABLE.search(self.comment) or "%" in "".join(self.allow)
        return replace(self, variables=bool(uses_variables))

    def normalized(self) -> Share:
        return replace(
            self,
            path=normalize(self.path, is_on_host=not self.client),
            comment=self.comment.strip(" "),
            snapshots=snapshot_schedule.normalize(self.snapshots),
        )

    def check(self, old: Share | None = None) -> None:
        """Raise InvalidArgument for text that Samba would misread. What `old` has already is accepted."""
        is_new_name = old is None or self.name != old.name
        if is_new_name and not (self.homes and self.name.lower() == HOMES):
            check_share_name(self.name)
        if old is not None:
            self._check_replaces(old)
        reject_control_characters(self.primary_group, "use the group")
        if self.client:
            self._check_client(old)
        if old is None or self.path != old.path:
            normal = normalize(self.path, is_on_host=not self.client)
            if normal != self.path:
                raise InvalidArgument(f"cannot use {self.path!r}: give {normal!r}")
        self._check_purposes()
        self._check_write_through(old)
        self._check_lists(old)
        for name, text in self.new_options(old).items():
            _check_option(name, text, is_new_share=old is None)
        if old is None or self.comment != old.comment:
            _check_comment(self.comment, has_variables=self.variables)

    def _check_replaces(self, old: Share) -> None:
        """Refuse a change that would give the path another meaning."""
        advice = "to change that, remove the share and add it again"
        if old.client and not self.client:
            self._refuse(
                f"its path is one inside the file system, so it needs the module {old.client!r}; {advice}"
            )
        if self.client and not old.client:
            self._refuse(
                f"its path is one of the nodes, so it cannot get the module {self.client!r}; {advice}"
            )
        if old.path == self.path and old.homes != self.homes:
            self._refuse("--homes cannot be changed; add another share")

    def _check_client(self, old: Share | None) -> None:
        """Refuse what does not work without a mount."""
        client = self.client
        if client not in (CEPH, CEPH_NEW) and not (old and old.client == client):
            self._refuse(f"ctdbctl cannot prepare a directory for vfs_{client}; use a mount, or smb.conf")
        last = [each for each in self.modules if each.partition(":")[0] in _LAST_MODULES]
        if len(last) > 1:
            self._refuse(f"the modules {last[0]!r} and {last[1]!r} both do the I/O; give one")
        if self.homes and not (old and old.homes):
            self._refuse(f"--homes needs a mount, so it does not work with the module {client!r}")
        if self.snapshots and not (old and old.snapshots):
            self._refuse(f"--snapshots needs a mount, so it does not work with the module {client!r}")
        for name, text in (self.options or {}).items():
            module, _, parameter = name.partition(":")
            if module in {CEPH, CEPH_NEW} - {client}:
                self._refuse(f"vfs_{client} ignores {name!r}; call it '{client}:{parameter}'")
            if module == client and "%" in text:
                self._refuse(
                    f"{name!r} has a variable, so it cannot be checked; use smb.conf for such a share"
                )

    def _check_purposes(self) -> None:
        """Refuse fields that contradict each other."""
        if self.homes and (self.grantees or self.owner or self.group):
            self._refuse("each home belongs to its user; leave out --read, --write, --owner and --group")
        # smbd passes the path to a shell, and replaces such characters for that.
        if self.homes and not re.fullmatch(r"[\w ./,+-]+", self.path):
            self._refuse("the path of homes can have only letters, digits, spaces and . , + - _")
        if self.time_machine and self.read_only:
            self._refuse("Time Machine has to write")
        self._check_storage()
        if not re.fullmatch(r"(S-1(-[0-9]+)+)?", self.admins):
            self._refuse(f"{self.admins!r} is no SID")

    def _check_write_through(self, old: Share | None) -> None:
        """Refuse an option that would leave `write_through` without effect."""
        if not self.write_through:
            return
        options = self.new_options(old if old and old.write_through else None)
        for name in _against_syncing(options):
            self._refuse(f"it cannot write through with the option '{name}={options[name]}'")

    def _check_lists(self, old: Share | None) -> None:
        """Refuse new users, modules and parameters of fileid that Samba would split or expand."""
        for name in self.grantees | self.added("allow", old):
            reject_control_characters(name, "allow")
            may_vary = self.variables and name not in self.grantees
            if not name.strip("@+& ") or set(name) & set('",') or ("%" in name and not may_vary):
                raise InvalidArgument(f"cannot allow {name!r}: give one user, or one group as @GROUP")
        for name in self.added("modules", old):
            # smbd would load a path as root.
            if not re.fullmatch(r"\w+(:\w+)?", name, re.ASCII) or (name == "fileid" and self.global_modules):
                raise InvalidArgument(
                    f"cannot use the module {name!r}: give one name; fileid is added anyway"
                )
        for name, text in _new_parameters(self.fileid, old.fileid if old else None).items():
            if not re.fullmatch(r"fileid:[\w ]+=[^\n\r\0]*", f"{name}={text}"):
                raise InvalidArgument(f"cannot use {name!r}: it is no parameter of the module fileid")

    def _refuse(self, reason: str) -> NoReturn:
        raise InvalidArgument(f"cannot use {self}: {reason}")


def inherit_options(new: Share, old: Share, *, sets_readers: bool = False) -> Share:
    """Give a share the options of its old value, except those that would override what is changed."""
    if old.options is None:
        return replace(new, options=None)
    overridden = set(dict(old.purpose_parameters.items() ^ new.purpose_parameters.items()))
    if sets_readers:
        overridden.add("read list")
    if new.read_only and not old.read_only:
        overridden.add("write list")
    if new.valid_users:
        overridden.add("valid users")
    return replace(new, options={name: text for name, text in old.options.items() if name not in overridden})


def canonical(name: str) -> str:
    """A section's name as Samba's `strwicmp` compares it: without case and spaces."""
    return name.lower().replace(" ", "")


def option_name(text: str) -> str:
    """The name of a parameter of Samba, as an option has it."""
    return " ".join(text.lower().split())


def with_lower_names(parameters: Mapping[str, str]) -> dict[str, str]:
    """Parameters by their names in lower case. Samba ignores the case, but prints some as written."""
    return {name.lower(): text for name, text in parameters.items()}


def is_option(name: str, value: str) -> bool:
    """Whether a parameter can be an option. No field can say that [global]'s `valid users` is lifted."""
    is_reserved = name in FIELD_PARAMETERS or name == "include" or name.startswith("ctdbpy:")
    return not is_reserved or (name, value) == ("valid users", "")


def check_share_name(name: str) -> None:
    """Raise InvalidArgument unless a share can have this name."""
    reject_control_characters(name, "add")
    if set(name) & set(_NOT_IN_NAMES) or not 0 < len(name) <= _NAME_MAX or re.search(r"^[-\s]|\s$|  ", name):
        raise InvalidArgument(
            f"cannot add {name!r}: a name has 1 to {_NAME_MAX} characters, "
            f"without {_NOT_IN_NAMES}, extra spaces, or a leading '-'"
        )
    if canonical(name) in RESERVED:
        raise InvalidArgument(f"cannot add {name!r}: Samba reserves this name")


def _check_option(name: str, value: str, *, is_new_share: bool) -> None:
    """Refuse an option that would add lines to the section, or override what a field or the plan decides."""
    reject_control_characters(f"{name} = {value}", "set")
    if not re.fullmatch(r"\w[\w :.*/-]*", name, re.ASCII) or value.endswith("\\"):
        raise InvalidArgument(f"cannot set {name!r} to {value!r}: Samba would misread that line")
    if not is_new_share and name in ("fileid:algorithm", "fileid:mapping"):
        raise InvalidArgument(f"cannot set {name!r} as an option: see 'ctdbctl share file-ids --help'")
    if not is_option(name, value):
        text = f"cannot set {name!r} as an option of a share"
        if name in FIELD_PARAMETERS:
            text += f"; use its field {FIELD_PARAMETERS[name].replace('_', ' ')!r}"
        raise InvalidArgument(text)


def _check_comment(comment: str, *, has_variables: bool) -> None:
    """Refuse a comment that Samba would expand, or join with the next line."""
    reject_control_characters(comment, "use the comment")
    is_expanded = _VARIABLE.search(comment) and not has_variables
    if len(comment) > _COMMENT_MAX or is_expanded or re.search(r"\\ *$", comment):
        raise InvalidArgument(
            f"cannot use the comment {comment!r}: give one line of up to {_COMMENT_MAX} "
            "characters, without variables such as %U, or a final backslash"
        )


def _against_syncing(options: Mapping[str, str]) -> list[str]:
    """The names of the options that keep smbd from writing through."""
    return [
        name for name in SYNCED_WRITES if options.get(name, "yes").lower() not in ("yes", "true", "on", "1")
    ]


def _new_parameters(new: dict[str, str] | None, old: dict[str, str] | None) -> dict[str, str]:
    return dict(sorted((new or {}).items() - (old or {}).items()))
