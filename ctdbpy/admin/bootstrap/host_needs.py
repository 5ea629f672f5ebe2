# SPDX-License-Identifier: GPL-3.0-or-later
"""What a host needs before it becomes a node: packages, keys, mounts and units.

`cluster init`, `node add`, `node replace` and a restore all derive that from the desired state and from the
node's files, and `host_lacks` checks it on the host. Only what a node cannot set up by itself belongs here.
This module does no I/O.
"""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.backup.collection import HostFile, samba_options
from ctdbpy.config.legacy.script_options import parse_plain_options
from ctdbpy.config.schema.cluster_file import ClusterFile, ClusterNode
from ctdbpy.config.schema.storage import CEPHFS
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import NFS, SAMBA, WINBIND, Export, Fields, Share
from ctdbpy.nas.kinds.account.model import Group, User
from ctdbpy.nas.kinds.export.model import CEPH
from ctdbpy.servers.nfs.servers import ganesha_configuration
from ctdbpy.servers.nfs.servers.selection import GANESHA, KERNEL, chosen_kind
from ctdbpy.servers.smb.smb_conf import FILEID, MODULES, split_list

#: The file in which each NFS server has the managed exports.
_MANAGED_EXPORTS: Final = {"ctdbpy-exports.conf": GANESHA, "ctdbpy.exports": KERNEL}


@dataclass(frozen=True, slots=True)
class HostNeeds:
    """It travels to the host as JSON.

    Attributes:
        scripts: The event scripts that the node runs.
        nfs_server: GANESHA or KERNEL; "" if either will do.
        is_nfs_server_chosen: An option selects it. Otherwise the node takes the one that is installed.
        fsals, modules: Those of NFS-Ganesha, and of Samba's VFS.
        files: Programs and secrets that entries name, and that the host does not get from the command.
        shared_directories: These must not lie on the host's own disk.
        storage_driver: The setting.
        ceph_users: Each with its ceph.conf, or "". File servers reach CephFS as these.
        accounts: The entries of the cluster's users and groups, which the node makes when it starts.
    """

    scripts: list[str] = field(default_factory=list)
    nfs_server: str = ""
    is_nfs_server_chosen: bool = False
    fsals: list[str] = field(default_factory=list)
    modules: list[str] = field(default_factory=list)
    has_nss_winbind: bool = False
    files: list[str] = field(default_factory=list)
    shared_directories: list[str] = field(default_factory=list)
    storage_driver: str = ""
    ceph_users: list[tuple[str, str]] = field(default_factory=list)
    accounts: dict[str, Fields | None] = field(default_factory=dict)


def derive(
    file: ClusterFile | None,
    number: int,
    document: Document,
    files: Collection[HostFile] = (),
    scripts: Iterable[str] = (),
) -> HostNeeds:
    """The needs of the node with this number.

    file: None for a cluster with upstream's files. files: its configuration, as a backup has it.
    scripts: those that it will run, besides the enabled ones among these files.
    """
    texts = {each.path: each.content.decode(errors="replace") for each in files}
    all_scripts = sorted({*scripts, *_enabled_scripts(texts)})
    node = file.node(number) if file else None
    # A node at another site has the files through a cache, which may start later.
    is_remote = file is not None and node is not None and node.site != file.effective_main_site
    has_peers = file is not None and sum(not each.deleted for each in file.nodes) > 1

    chosen = chosen_kind(_script_options(file, texts))
    nfs_server = (chosen or _nfs_server_in_use(document, texts)) if NFS in all_scripts else ""
    exports = document.values(Export) if nfs_server == GANESHA else []
    fsals = {each.fsal_name for each in exports}
    if nfs_server == GANESHA:
        fsals |= _fsals_in(texts)
    shares = document.values(Share) if SAMBA in all_scripts else []
    needs = document.needs()

    return HostNeeds(
        scripts=all_scripts,
        nfs_server=nfs_server,
        is_nfs_server_chosen=bool(chosen),
        fsals=sorted(fsals),
        modules=sorted(_modules(shares, texts)) if SAMBA in all_scripts else [],
        has_nss_winbind=WINBIND in all_scripts and _uses_winbind(texts.get("/etc/nsswitch.conf", "")),
        files=sorted({*needs.files, *needs.secrets} - texts.keys()),
        shared_directories=list(needs.directories) if has_peers and not is_remote else [],
        storage_driver=_storage_driver(file, node) if file and node and not is_remote else "",
        ceph_users=sorted(set(_ceph_users(shares, exports, texts))),
        accounts={key: document.entries[key].wanted for key in (*document.keys(Group), *document.keys(User))},
    )


def _enabled_scripts(texts: Mapping[str, str]) -> Iterator[str]:
    for path in texts:
        directory, name = posixpath.split(path)
        if directory.endswith("/events/legacy") and name.endswith(".script"):
            yield name.removesuffix(".script")


def _script_options(file: ClusterFile | None, texts: Mapping[str, str]) -> dict[str, str]:
    options = {each.name: each.value for each in file.services} if file else {}
    for path, text in texts.items():
        if path.endswith(("/script.options", f"/{NFS}.options")):
            options |= {name: value for _line, name, value in parse_plain_options(text, "")}
    return options


def _storage_driver(file: ClusterFile, node: ClusterNode) -> str:
    settings = (*node.settings, *file.settings)
    return next((each.text.strip() for each in settings if each.option == "storage driver"), "")


def _uses_winbind(nsswitch: str) -> bool:
    return any("winbind" in line.partition("#")[0].split() for line in nsswitch.splitlines())


# -- NFS -----------------------------------------------------------------------------------------


def _nfs_server_in_use(document: Document, texts: Mapping[str, str]) -> str:
    """The server that the files are for, or "" if they do not show that."""
    if any(each.fsal for each in document.values(Export)):
        return GANESHA
    names = set(map(posixpath.basename, texts))
    kinds = [kind for name, kind in _MANAGED_EXPORTS.items() if name in names]
    if len(kinds) == 1:
        return kinds[0]
    return GANESHA if _fsals_in(texts) and "/etc/exports" not in texts else ""


def _fsals_in(texts: Mapping[str, str]) -> set[str]:
    fsals: set[str] = set()
    for path, text in texts.items():
        if path.startswith("/etc/ganesha/"):
            fsals |= ganesha_configuration.fsal_libraries_of(text)
    return fsals


# -- Samba ---------------------------------------------------------------------------------------


def _samba_options(texts: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    for path, text in texts.items():
        if path.startswith("/etc/samba/"):
            yield from samba_options(text)


def _modules(shares: Iterable[Share], texts: Mapping[str, str]) -> set[str]:
    modules: set[str] = set()
    for share in shares:
        modules.update(share.all_modules)
        if share.fileid is not None:
            modules.add(FILEID)
    for name, value in _samba_options(texts):
        if name == MODULES:
            modules.update(split_list(value))
    return modules


def _ceph_users(
    shares: Iterable[Share], exports: Iterable[Export], texts: Mapping[str, str]
) -> Iterator[tuple[str, str]]:
    defaults = dict(samba_options(_global_section(texts.get("/etc/samba/smb.conf", ""))))
    for share in shares:
        location = share.location(defaults)
        if location is not None and location.kind == CEPHFS:
            yield location.user, location.config_file
    for export in exports:
        if export.fsal and export.fsal_name == CEPH:
            yield export.fsal.get("User_Id", "admin"), ""


def _global_section(text: str) -> str:
    lines, is_global = [], True
    for line in text.splitlines():
        if line.strip().startswith("["):
            is_global = line.strip().lower().startswith("[global]")
        elif is_global:
            lines.append(line)
    return "\n".join(lines)
