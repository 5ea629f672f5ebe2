# SPDX-License-Identifier: GPL-3.0-or-later
"""An NFS export as a value of the document, and as a row for 60.nfs."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from typing import Final

from ctdbpy.errors import InvalidArgument
from ctdbpy.nas.core.needs import Needs
from ctdbpy.nas.core.value import NFS, Fields, ServedDirectory
from ctdbpy.servers.facts.directories import normalize
from ctdbpy.servers.nfs import client_rules, export_table, nesting
from ctdbpy.servers.nfs.client_rules import Rule, normalize_clients, normalize_sec
from ctdbpy.servers.nfs.export_table import IDS, ZERO_ID, check_fsal, check_options
from ctdbpy.servers.storage import snapshot_schedule

#: NFS-Ganesha's FSALs: for the node's mount, and for the file systems that it reaches itself.
VFS: Final = "VFS"
CEPH: Final = "CEPH"
GLUSTER: Final = "GLUSTER"
#: The options of the kernel's server that a client of any export can have. They keep the file handles.
CLIENT_OPTIONS: Final = ("crossmnt", "insecure_locks", "nohide", "nordirplus", "security_label")


@dataclass(frozen=True, slots=True)
class Export(ServedDirectory):
    """An NFS export.

    Attributes:
        clients, sec: See `client_rules.resolve`.
        id: Part of each file handle, so it is never reused; 0 until it is committed.
        fsal: The parameters with which NFS-Ganesha reaches CephFS or GlusterFS itself, and the `Path` there.
            None if the server uses the node's mount.
        privileged_port: Clients must call from a port below 1024. None if it was added before there was a
            choice: the kernel's server then demands that, and NFS-Ganesha does not.
        adopted: It replaces one that was made by hand, and has that one's `options`, and so its file handles.
        versions: Of NFS; empty for all that the server has.
        manage_gids: The server looks up a user's groups. For a new export, None leaves that to the plan.
        nested: It may lie inside other exports, or around them.
        v4_root: NFSv4 clients mount it as "/", like one with `fsid=0`, and reach only what lies inside it.
        unsafe_acls: It may get ACLs although its server gets them wrong; see `acl_leaks`.
        mount_path: What clients mount in place of `path`, because its files have moved there from that path.
    """

    KIND = "export"
    LIMIT = 1000
    IS_MONITORED = True
    script = NFS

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
    nested: bool = False
    v4_root: bool = False
    unsafe_acls: bool = False
    mount_path: str = ""

    @property
    def identity(self) -> str:
        return self.path

    @property
    def client_path(self) -> str:
        """What clients mount, unless it has a `pseudo`, or lies in an NFSv4 root."""
        return self.mount_path or self.path

    @property
    def rules(self) -> list[Rule]:
        """The rights of its clients, in the order in which they apply."""
        common = Rule("", self.read_only, self.root_squash, self.privileged_port, self.sec)
        return client_rules.resolve(self.clients, common)

    @property
    def uses_kerberos(self) -> bool:
        return any("krb5" in each.sec for each in self.rules)

    @property
    def fsal_name(self) -> str:
        return (self.fsal or {}).get("Name", VFS)

    @property
    def pseudo(self) -> str:
        """The place in the NFSv4 tree that it had when it was adopted, if that was chosen. Otherwise ""."""
        if not self.adopted:
            return ""
        if any(each.further.get("fsid") == "0" for each in export_table.rules_of(self.to_row())):
            return "/"
        return (self.options or {}).get("pseudo", "")

    def __str__(self) -> str:
        return f"the export {self.path!r}"

    def needs(self) -> Needs:
        return Needs(directories=self.paths)

    def normalized(self) -> Export:
        return replace(
            self,
            path=normalize(self.path),
            mount_path=self.mount_path and normalize(self.mount_path),
            clients=normalize_clients(self.clients),
            sec=normalize_sec(self.sec),
            versions=sorted(set(self.versions)),
            snapshots=snapshot_schedule.normalize(self.snapshots),
        )

    def check(self, old: Export | None = None) -> None:
        """Raise InvalidArgument for what a server would misread, and for an id that would change."""
        if (normalize(self.path), normalize_clients(self.clients)) != (self.path, self.clients):
            raise InvalidArgument(f"cannot export {self.path!r}: its path or clients are not in normal form")
        if self.mount_path and normalize(self.mount_path) != self.mount_path:
            raise InvalidArgument(f"cannot export {self.path!r}: its mount path is not in normal form")
        if normalize_sec(self.sec) != self.sec:
            raise InvalidArgument(f"cannot export {self.path!r}: its flavors are not in normal form")
        if self.versions not in ([], [3], [4], [3, 4]):
            raise InvalidArgument(f"cannot give {self} these versions of NFS: give 3, 4 or both")
        self._check_storage()
        check_fsal(self.fsal or {})
        self._check_options()
        if old and self.id != old.id:
            raise InvalidArgument(f"cannot give {self} the id {self.id}: its clients know it as {old.id}")
        possible_ids = range(IDS.stop) if self.adopted else IDS
        if self.id and self.id not in possible_ids:
            raise InvalidArgument(f"cannot give {self} the id {self.id}: use {IDS[0]} to {IDS[-1]}")

    def completed(self, old: Export | None) -> Export:
        """Keep the id and the FSAL, on which file handles depend, and what the file leaves open."""
        if old is None:
            # One with an id comes from a dump, and keeps the clients that it had.
            if self.privileged_port is None and not self.id:
                return replace(self, privileged_port=True)
            return self
        kept: Fields = {}
        for name in ("privileged_port", "options", "manage_gids"):
            if getattr(self, name) is None:
                kept[name] = getattr(old, name)
        kept["mount_path"] = self.mount_path or old.mount_path
        return replace(self, id=self.id or old.id, fsal=old.fsal, adopted=old.adopted, **kept)

    def lost_protection(self, old: Export) -> str:
        if "krb5" in old.sec and not self.sec:
            return "would no longer need Kerberos"
        return ""

    def moved(self, new_path: Callable[[str], str]) -> Export:
        """It gets a new id, so that no old file handle leads to another file. The plan chooses its FSAL."""
        new = replace(self, path=new_path(self.path), id=0, fsal=None, mount_path=self.client_path)
        if self.options is None:
            return new
        options = {name: value for name, value in self.options.items() if name != ZERO_ID}
        if "pseudo" in options:
            return replace(new, options=options, mount_path="")
        # The kernel's server needs that on a file system without a device of its own.
        options.setdefault("fsid", str(self.id))
        return replace(new, options=options)

    def to_row(self) -> export_table.Export:
        """What 60.nfs needs to know of it."""
        row = export_table.Export(
            path=self.path,
            export_id=self.id,
            clients=self.clients,
            read_only=self.read_only,
            root_squash=self.root_squash,
        )
        if self.fsal:
            row["fsal"] = self.fsal
        if self.privileged_port is not None:
            row["privileged_port"] = self.privileged_port
        if self.adopted:
            row["options"] = self.options or {}
        if self.sec:
            row["sec"] = self.sec
        if self.versions:
            row["versions"] = self.versions
        if self.manage_gids is not None:
            row["manage_gids"] = self.manage_gids
        if self.quota:
            row["quota"] = self.quota
        if self.snapshots:
            row["snapshots"] = self.snapshots
        if self.nested:
            row["nested"] = True
        if self.v4_root:
            row["v4_root"] = True
        if self.mount_path:
            row["mount_path"] = self.mount_path
        return row

    @classmethod
    def from_row(cls, row: export_table.Export) -> Export:
        """The reverse of `to_row`."""
        fields: Fields = dict(row)
        return cls(id=fields.pop("export_id"), adopted="options" in row, **fields)

    def _check_options(self) -> None:
        """Only an adopted export has options that no field stands for."""
        check_options(self.options or {})
        if self.adopted and self.v4_root:
            raise InvalidArgument(f"cannot make {self} the NFSv4 root: an adopted one keeps its place")
        if self.adopted:
            return
        for rule in self.rules:
            for name in sorted(rule.further.keys() - CLIENT_OPTIONS):
                raise InvalidArgument(f"cannot give {self} the option {name!r}: only an adopted one keeps it")
        if self.options:
            raise InvalidArgument(f"cannot give {self} options: only an adopted export has some")


def to_rows(exports: Iterable[Export]) -> list[export_table.Export]:
    """All exports of a document, as 60.nfs gets them."""
    return nesting.place([each.to_row() for each in sorted(exports, key=lambda each: each.id)])
