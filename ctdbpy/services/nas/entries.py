# SPDX-License-Identifier: GPL-3.0-or-later
"""What the administrator can ask for: the values of the document's entries, and the rules for each.

Values are stored as JSON, without the fields that have their default. Add fields, and never rename one.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import MISSING, dataclass, field, fields, replace
from typing import Any, ClassVar, Final, NoReturn, TypeVar, get_args

from ctdbpy.errors import InvalidArgument
from ctdbpy.services.accounts.model import Group, NextId, User
from ctdbpy.services.facts.locations import (
    CEPH,
    CEPH_NEW,
    DIRECT_MODULES,
    DirectLocation,
    direct_module,
    from_parameters,
)
from ctdbpy.services.nfs import client_rules
from ctdbpy.services.nfs.client_rules import Rule, normalize_clients, normalize_sec
from ctdbpy.services.nfs.export_table import IDS, check_fsal, check_options
from ctdbpy.services.storage import snapshot_schedule
from ctdbpy.services.storage.shared_directory import normalize, reject_control_characters

#: For entries that need no server.
NODE: Final = "00.ctdb"
SAMBA: Final = "50.samba"
WINBIND: Final = "49.winbind"
NFS: Final = "60.nfs"
LOCK_FORWARDING: Final = "61.nlm-forward"
ISCSI: Final = "70.iscsi"

#: A value as it is stored.
Fields = dict[str, Any]

#: Samba offers a share of this name to each user under the user's own name.
HOMES: Final = "homes"
#: The fields that are found out when an entry is added, because they depend on the hosts.
DERIVED: Final = ("fileid", "admins", "primary_group", "fsal", "replaces_section")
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
#: The size of a LUN is a multiple of this.
BLOCK_BYTES: Final = 512

RESERVED: Final = ("global", "globals", HOMES, "printers", "print$", "ipc$", "admin$")
#: Samba's INVALID_SHARENAME_CHARS, and the brackets of a section.
_NOT_IN_NAMES: Final = '%<>*?|/\\+=;:",[]'
#: These modules do the I/O themselves, so those after them would not see it. Source: vfs_io_uring(8).
_LAST_MODULES: Final = ("io_uring", *DIRECT_MODULES)
_NAME_MAX: Final = 80
_COMMENT_MAX: Final = 256
_QUOTAS: Final = range(1 << 20, 1 << 62)
#: The IPv4 dummy address (RFC 7600). Older releases need a client in each export.
_NO_HOST: Final = "192.0.0.8"


@dataclass(frozen=True, slots=True)
class Share:
    """An SMB share.

    owner, group: for its directory, if that is new or empty. modules: its own VFS modules. With `ceph` or
    `ceph_new` among them, smbd needs no mount, and `path` is one inside CephFS.
    fileid: the parameters of that module, None to go without it. They are found out when the share is added.
    acls: it keeps Windows ACLs and streams. None: it was added before there was a choice, and keeps none. For
    a new share, None leaves the choice to the plan.
    read, write: users and @groups. admins: the SID of Domain Admins, if they own its permissions.
    homes: each user gets a directory of their own below `path`. quota: in bytes, 0 for none.
    snapshots: a schedule of `storage.snapshot_schedule`.
    options: further parameters of Samba. None: it is of an older release, so only the registry has them.
    primary_group: its members get this as their primary group, because vfs_ceph knows no others.
    global_modules: it has those of [global], too. Otherwise `modules` may also say where fileid stands.
    replaces_section: it was adopted, so a section with its name that was made by hand gives way to it.
    """

    KIND: ClassVar = "share"
    script: ClassVar = SAMBA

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
    quota: int = 0
    snapshots: str = ""
    options: dict[str, str] | None = None
    primary_group: str = ""
    global_modules: bool = True
    replaces_section: bool = False

    @property
    def identity(self) -> str:
        return canonical(self.name)

    @property
    def client(self) -> str:
        """The VFS module with which smbd reaches its file system; "" if smbd uses the node's mount."""
        return direct_module(self.modules)

    @property
    def directory(self) -> str:
        """Tells its directory from others: its path, and without a mount also how smbd reaches that."""
        if (location := self.location({})) is None:
            return self.path
        return f"{location.module}:{location.config_file}:{location.user}@{location}"

    def location(self, defaults: Mapping[str, str]) -> DirectLocation | None:
        """None if smbd uses the node's mount. defaults: the parameters of [global]."""
        if not self.client:
            return None
        own = {name: text for name, text in (self.options or {}).items() if text != DEFAULT}
        values = {name.lower(): text for name, text in defaults.items()} | own
        return from_parameters(self.client, self.name, self.path, lambda name: values.get(name, ""))

    @property
    def samba_path(self) -> str:
        """Its parameter `path`. %u is the name of the user's account, whatever the client has called it."""
        return f"{self.path}/%u" if self.homes and "%" not in self.path else self.path

    @property
    def valid_users(self) -> list[str]:
        """Who may connect; empty for all."""
        names = [*self.allow, *self.read, *self.write]
        if self.admins and (self.read or self.write):
            names.append(self.admins)
        return list(dict.fromkeys(names))

    @property
    def grantees(self) -> set[str]:
        """Who gets permissions on its directory."""
        return {*self.read, *self.write}

    @property
    def access(self) -> tuple[object, ...]:
        """The fields on which the permissions of its directory depend."""
        return bool(self.acls), self.read, self.write

    @property
    def storage_needs(self) -> list[str]:
        """What its file system has to support."""
        needs = {
            "streams": self.acls or self.macos or self.time_machine,
            "acls": self.acls,
            "quota": self.quota,
            "snapshots": self.snapshots,
        }
        return [name for name, is_needed in needs.items() if is_needed]

    @property
    def all_modules(self) -> list[str]:
        """`modules`, and those that its other fields need, in the order that these demand."""
        is_for_macs = self.macos or self.time_machine
        needed = {
            "full_audit": self.audit,
            "fruit": is_for_macs,
            "shadow_copy2": self.snapshots,
            "acl_xattr": self.acls,
            "streams_xattr": self.acls or is_for_macs,
        }
        implied = [name for name, is_needed in needed.items() if is_needed]
        modules = [each for each in self.modules if each not in implied] + implied
        return sorted(modules, key=lambda each: each in _LAST_MODULES)

    def __str__(self) -> str:
        return f"the share {self.name!r}"

    def has_other_file_ids(self, old: Value | None) -> bool:
        """Whether clients of the two would not see each other's locks on the same files."""
        return isinstance(old, Share) and old.directory == self.directory and old.fileid != self.fileid

    def new_options(self, old: Share | None) -> dict[str, str]:
        return dict(sorted((self.options or {}).items() - ((old and old.options) or {}).items()))

    def check(self, old: Share | None = None) -> None:
        """Raise InvalidArgument for text that Samba would misread. What `old` has already is accepted."""
        if (old is None or self.name != old.name) and not (self.homes and self.name.lower() == HOMES):
            check_share_name(self.name)
        self._check_client(old)
        is_new_path = old is None or self.path != old.path
        if is_new_path and (normal := normalize(self.path, is_on_host=not self.client)) != self.path:
            raise InvalidArgument(f"cannot use {self.path!r}: give {normal!r}")
        self._check_purposes(old)
        for name in {*self.read, *self.write, *set(self.allow).difference(old.allow if old else ())}:
            reject_control_characters(name, "allow")
            if not name.strip("@+& ") or set(name) & set('"%,'):
                raise InvalidArgument(f"cannot allow {name!r}: give one user, or one group as @GROUP")
        for name in set(self.modules).difference(old.modules if old else ()):
            # smbd would load a path as root.
            if not re.fullmatch(r"\w+(:\w+)?", name, re.ASCII) or (name == "fileid" and self.global_modules):
                raise InvalidArgument(
                    f"cannot use the module {name!r}: give one name; fileid is added anyway"
                )
        for name, value in (self.fileid or {}).items() - ((old and old.fileid) or {}).items():
            if not re.fullmatch(r"fileid:[\w ]+=[^\n\r\0]*", f"{name}={value}"):
                raise InvalidArgument(f"cannot use {name!r}: it is no parameter of the module fileid")
        for name, value in self.new_options(old).items():
            reject_control_characters(f"{name} = {value}", "set")
            if not re.fullmatch(r"\w[\w :.*/-]*", name, re.ASCII) or value.endswith("\\"):
                raise InvalidArgument(f"cannot set {name!r} to {value!r}: Samba would misread that line")
            if old and name in ("fileid:algorithm", "fileid:mapping"):
                raise InvalidArgument(
                    f"cannot set {name!r} as an option: see 'ctdbctl share file-ids --help'"
                )
            if not is_option(name, value):
                use = (
                    f"; use its field {FIELD_PARAMETERS[name].replace('_', ' ')!r}"
                    if name in FIELD_PARAMETERS
                    else ""
                )
                raise InvalidArgument(f"cannot set {name!r} as an option of a share{use}")
        if old is None or self.comment != old.comment:
            reject_control_characters(self.comment, "use the comment")
            if len(self.comment) > _COMMENT_MAX or re.search(r'%[A-Za-z$]|\\ *$|"', self.comment):
                raise InvalidArgument(
                    f"cannot use the comment {self.comment!r}: give one line of up to {_COMMENT_MAX} "
                    "characters, without double quotes, variables such as %U, or a final backslash"
                )

    def _check_client(self, old: Share | None) -> None:
        def refuse(reason: str) -> NoReturn:
            raise InvalidArgument(f"cannot use {self}: {reason}")

        if old and bool(old.client) != bool(self.client):
            refuse(
                f"its path is one {'inside the file system' if old.client else 'of the nodes'}, so it "
                f"{'needs' if old.client else 'cannot get'} the module {old.client or self.client!r}; "
                "to change that, remove the share and add it again"
            )
        reject_control_characters(self.primary_group, "use the group")
        if not self.client:
            return
        if self.client not in (CEPH, CEPH_NEW) and not (old and old.client == self.client):
            refuse(f"ctdbctl cannot prepare a directory for vfs_{self.client}; use a mount, or smb.conf")
        last = [each for each in self.modules if each.partition(":")[0] in _LAST_MODULES]
        if len(last) > 1:
            refuse(f"the modules {last[0]!r} and {last[1]!r} both do the I/O; give one")
        if self.homes and not (old and old.homes):
            refuse(f"--homes needs a mount, so it does not work with the module {self.client!r}")
        if self.snapshots and not (old and old.snapshots):
            refuse(f"--snapshots needs a mount, so it does not work with the module {self.client!r}")
        for name, text in (self.options or {}).items():
            module, _, parameter = name.partition(":")
            if module in {CEPH, CEPH_NEW} - {self.client}:
                refuse(f"vfs_{self.client} ignores {name!r}; call it '{self.client}:{parameter}'")
            if module == self.client and "%" in text:
                refuse(f"{name!r} has a variable, so it cannot be checked; use smb.conf for such a share")

    def _check_purposes(self, old: Share | None) -> None:
        def refuse(reason: str) -> NoReturn:
            raise InvalidArgument(f"cannot use {self}: {reason}")

        if old and old.path == self.path and old.homes != self.homes:
            refuse("--homes cannot be changed; add another share")
        if self.homes and (self.read or self.write or self.owner or self.group):
            refuse("each home belongs to its user; leave out --read, --write, --owner and --group")
        # smbd passes the path to a shell, and replaces such characters for that.
        if self.homes and not re.fullmatch(r"[\w ./,+-]+", self.path):
            refuse("the path of homes can have only letters, digits, spaces and . , + - _")
        if self.time_machine and self.read_only:
            refuse("Time Machine has to write")
        _check_storage(self)
        if not re.fullmatch(r"(S-1(-[0-9]+)+)?", self.admins):
            refuse(f"{self.admins!r} is no SID")


@dataclass(frozen=True, slots=True)
class Continuous:
    """Whether a share is continuously available. That share may have been made by hand."""

    KIND: ClassVar = "continuous"
    script: ClassVar = SAMBA

    share: str
    is_on: bool = True

    @property
    def identity(self) -> str:
        return canonical(self.share)

    def __str__(self) -> str:
        return f"the continuous availability of {self.share!r}"

    def check(self, _old: Continuous | None = None) -> None:
        """Raises InvalidArgument."""
        reject_control_characters(self.share, "change")


@dataclass(frozen=True, slots=True)
class Export:
    """An NFS export. id: part of each file handle, so it is never reused; 0 until it is committed.

    fsal: the parameters with which NFS-Ganesha reaches CephFS or GlusterFS itself, and the `Path` there. None
    if the server uses the node's mount. privileged_port: clients must call from a port below 1024. None: it
    was added before there was a choice, so the kernel's server demands that, and NFS-Ganesha does not.
    adopted: it replaces one that was made by hand, and has that one's `options`, and so its file handles.
    clients, sec: see `client_rules.resolve`. versions: of NFS; empty for all that the server has.
    manage_gids: the server looks up a user's groups. For a new export, None leaves the choice to the plan.
    quota, snapshots: as for a share.
    """

    KIND: ClassVar = "export"
    script: ClassVar = NFS

    path: str
    clients: list[str]
    read_only: bool = False
    root_squash: bool = True
    owner: str = ""
    group: str = ""
    id: int = 0
    fsal: dict[str, str] | None = None
    privileged_port: bool | None = None
    adopted: bool = False
    options: dict[str, str] | None = None
    sec: str = ""
    versions: list[int] = field(default_factory=list)
    manage_gids: bool | None = None
    quota: int = 0
    snapshots: str = ""

    @property
    def identity(self) -> str:
        return self.path

    @property
    def rules(self) -> list[Rule]:
        """In the order in which they apply."""
        common = Rule("", self.read_only, self.root_squash, self.privileged_port, self.sec)
        return client_rules.resolve(self.clients, common)

    @property
    def uses_kerberos(self) -> bool:
        return any("krb5" in each.sec for each in self.rules)

    @property
    def storage_needs(self) -> list[str]:
        return ["quota"] * bool(self.quota) + ["snapshots"] * bool(self.snapshots)

    @property
    def old_access(self) -> Fields:
        """The three fields by which an older release admits clients. They give no client more than it has."""
        if not (self.sec or self.versions or "(" in "".join(self.clients)):
            return {"clients": self.clients, "read_only": self.read_only, "root_squash": self.root_squash}
        has_all_versions = len(self.versions) != 1 or (self.fsal or {}).get("Name") == "GLUSTER"
        rules = client_rules.expressible_without_options(self.rules) if has_all_versions else []
        rules = rules or [Rule(_NO_HOST)]
        return {
            "clients": [each.host for each in rules],
            "read_only": any(each.read_only for each in rules),
            "root_squash": any(each.root_squash for each in rules),
        }

    def __str__(self) -> str:
        return f"the export {self.path!r}"

    def check(self, old: Export | None = None) -> None:
        """Raises InvalidArgument."""
        if (normalize(self.path), normalize_clients(self.clients)) != (self.path, self.clients):
            raise InvalidArgument(f"cannot export {self.path!r}: its path or clients are not in normal form")
        if normalize_sec(self.sec) != self.sec:
            raise InvalidArgument(f"cannot export {self.path!r}: its flavors are not in normal form")
        if self.versions not in ([], [3], [4], [3, 4]):
            raise InvalidArgument(f"cannot give {self} these versions of NFS: give 3, 4 or both")
        if not self.adopted and (names := [name for each in self.rules for name in each.further]):
            raise InvalidArgument(f"cannot give {self} the option {names[0]!r}: only an adopted one keeps it")
        _check_storage(self)
        check_fsal(self.fsal or {})
        check_options(self.options or {})
        if self.options and not self.adopted:
            raise InvalidArgument(f"cannot give {self} options: only an adopted export has some")
        if old and self.id != old.id:
            raise InvalidArgument(f"cannot give {self} the id {self.id}: its clients know it as {old.id}")
        if self.id and self.id not in (range(IDS.stop) if self.adopted else IDS):
            raise InvalidArgument(f"cannot give {self} the id {self.id}: use {IDS[0]} to {IDS[-1]}")


@dataclass(frozen=True, slots=True)
class Lun:
    """A disk of a target.

    size: in bytes. The file is created with it, and grows if it is raised. The rest is as in iscsi.yaml.
    """

    number: int
    file: str
    size: int = 0
    read_only: bool = False
    write_cache: bool = False
    sparse: bool = False
    serial: str = ""
    identifier: str = ""


@dataclass(frozen=True, slots=True)
class Target:
    """An iSCSI target, as in iscsi.yaml."""

    KIND: ClassVar = "target"
    script: ClassVar = ISCSI

    name: str
    address: str
    initiators: list[str]
    luns: list[Lun]
    user: str = ""
    password_file: str = ""
    reservations: str = ""

    @property
    def identity(self) -> str:
        return self.name

    def __str__(self) -> str:
        return f"the target {self.name!r}"

    def identifier_of(self, lun: Lun) -> str:
        """The identifier with which it serves a LUN."""
        from ctdbpy.config.services import iscsi_targets

        return lun.identifier or iscsi_targets.identifier_of(self.name, lun.number)

    def with_size(self, number: int, size: int) -> Target:
        """What to ask for to resize one LUN. The plan leaves a LUN without a size as it is."""
        return replace(self, luns=[replace(e, size=size if e.number == number else 0) for e in self.luns])

    def check(self, _old: Target | None = None) -> None:
        """Raises InvalidArgument."""
        # Imported here, because few commands need the YAML parser.
        from ctdbpy.config.services import iscsi_targets

        if problem := iscsi_targets.find_problem(declare([self]), with_passwords=False):
            raise InvalidArgument(f"cannot use {self}: {problem}")
        for lun in self.luns:
            if normalize(lun.file) != lun.file or lun.size % BLOCK_BYTES:
                raise InvalidArgument(f"cannot use {lun.file!r}: give a plain path, and blocks of 512 bytes")


@dataclass(frozen=True, slots=True)
class Service:
    """Whether all nodes run an event script."""

    KIND: ClassVar = "service"

    script: str
    is_on: bool = True

    @property
    def identity(self) -> str:
        return self.script

    def __str__(self) -> str:
        return f"the service {self.script}"

    def check(self, _old: Service | None = None) -> None:
        """Raises InvalidArgument."""
        # The scripts below 11 belong to the node itself.
        if not re.fullmatch(r"(1[1-9]|[2-9]\d)\.[\w-]{1,60}", self.script, re.ASCII):
            raise InvalidArgument(f"cannot use {self.script!r} as a service: see 'ctdbctl script list'")


@dataclass(frozen=True, slots=True)
class SambaSetup:
    """Whether smb.conf is clustered and uses the registry. See `smb.setup.configure_node`.

    imports: the only node brings the databases of its own Samba along, and gets them back at the end.
    """

    KIND: ClassVar = "samba"
    script: ClassVar = SAMBA
    identity: ClassVar = "setup"

    is_on: bool = True
    netbios_name: str = ""
    registry_globals: bool = False
    imports: bool = False

    def __str__(self) -> str:
        return "the set-up of smb.conf"

    def check(self, _old: SambaSetup | None = None) -> None:
        """Raises InvalidArgument."""
        reject_control_characters(self.netbios_name, "use the name")


@dataclass(frozen=True, slots=True)
class LocalOpenIds:
    """Whether smbd keeps the ids of open files on its own node. See `smb.open_ids`."""

    KIND: ClassVar = "open ids"
    script: ClassVar = SAMBA
    identity: ClassVar = "local"

    is_on: bool = True

    def __str__(self) -> str:
        return "the option for local open ids"

    def check(self, _old: LocalOpenIds | None = None) -> None:
        """Only a node can find a fault."""


@dataclass(frozen=True, slots=True)
class Receiver:
    """Gets the alerts. `alerts.receivers` has its URL."""

    KIND: ClassVar = "receiver"
    script: ClassVar = NODE

    name: str

    @property
    def identity(self) -> str:
        return self.name.lower()

    def __str__(self) -> str:
        return f"the receiver {self.name!r}"

    def check(self, _old: Receiver | None = None) -> None:
        """Raises InvalidArgument. It does not repeat the name, which may be a URL by mistake."""
        if not re.fullmatch(r"\w[\w.-]{0,39}", self.name):
            raise InvalidArgument(
                "cannot use this name for a receiver: give up to 40 letters, digits and . - _"
            )


#: The kinds that are on or off.
Switch = Continuous | Service | SambaSetup | LocalOpenIds
Value = Share | Export | Target | User | Group | NextId | Receiver | Switch
V = TypeVar("V", bound=Value)

KINDS: Final[dict[str, type[Value]]] = {each.KIND: each for each in get_args(Value)}
#: The most entries of a kind. Samba's time to store and to load shares grows with the square of their number.
LIMITS: Final = {
    Share.KIND: 3000,
    Continuous.KIND: 200,
    Export.KIND: 1000,
    Target.KIND: 250,
    User.KIND: 5000,
    Group.KIND: 5000,
    Receiver.KIND: 10,
}


def key_of(value: Value) -> str:
    """The name of a value's entry."""
    return f"{value.KIND}/{value.identity}"


def paths_of(value: Value | None) -> list[str]:
    """The directories or files of the host that a value serves."""
    if isinstance(value, Share) and value.client:
        return []
    if isinstance(value, Target):
        return [lun.file for lun in value.luns]
    return [value.path] if isinstance(value, Share | Export) else []


def directory_key(value: Share | Export) -> str:
    """See `Share.directory`."""
    return value.directory if isinstance(value, Share) else value.path


def directory_of(file: str) -> str:
    return file.rpartition("/")[0] or "/"


def encode(value: Value | Lun) -> Fields:
    """A value as it is stored."""
    stored = {}
    for each in fields(value):
        default = each.default if each.default_factory is MISSING else each.default_factory()
        if (item := getattr(value, each.name)) != default:
            stored[each.name] = [encode(lun) for lun in item] if each.name == "luns" else item
    if isinstance(value, Share):
        # An older release knows only these three fields. They say all that it needs to serve the share alike.
        whole = {"path": value.samba_path, "allow": value.valid_users, "modules": value.all_modules}
        if given := {
            name: getattr(value, name) for name, item in whole.items() if item != getattr(value, name)
        }:
            stored |= {name: whole[name] for name in given} | {"given": given}
    if isinstance(value, Export):
        # Not under "given", which release 0.3 reads.
        old = value.old_access
        if (exact := {name: getattr(value, name) for name in old}) != old:
            stored |= old | {"exact": exact}
    return stored


def decode(key: str, stored: Fields | None) -> Value | None:
    """The value of an entry. None if it has none, or if its kind is one of a later release."""
    kind = KINDS.get(key.partition("/")[0])
    if kind is None or stored is None:
        return None
    stored = {**stored, **stored.get("given", {}), **stored.get("exact", {})}
    if kind is Target:
        stored = {**stored, "luns": [Lun(**_known(Lun, lun)) for lun in stored["luns"]]}
    return kind(**_known(kind, stored))


def script_of(key: str) -> str:
    """The event script that serves an entry; "" for a kind of a later release."""
    kind, _, identity = key.partition("/")
    return identity if kind == Service.KIND else getattr(KINDS.get(kind), "script", "")


def canonical(name: str) -> str:
    """A section's name as Samba's `strwicmp` compares it: without case and spaces."""
    return name.lower().replace(" ", "")


def option_name(text: str) -> str:
    """The name of a parameter of Samba, as an option has it."""
    return " ".join(text.lower().split())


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


def declare(targets: list[Target]) -> str:
    """The targets in the format of iscsi.yaml. JSON is YAML."""

    def spelled(stored: Fields) -> Fields:
        return {
            name.replace("_", " "): list(map(spelled, item)) if name == "luns" else item
            for name, item in stored.items()
            if name != "size"
        }

    return json.dumps({"targets": [spelled(encode(each)) for each in targets]}, indent=1, ensure_ascii=False)


def _check_storage(value: Share | Export) -> None:
    if value.quota and value.quota not in _QUOTAS:
        raise InvalidArgument(f"cannot use {value}: its quota is {value.quota} bytes; give at least 1M")
    if snapshot_schedule.normalize(value.snapshots) != value.snapshots:
        raise InvalidArgument(f"cannot use {value}: its schedule of snapshots is not in normal form")


def _known(kind: type[Any], stored: Fields) -> Fields:
    return {each.name: stored[each.name] for each in fields(kind) if each.name in stored}
