# SPDX-License-Identifier: GPL-3.0-or-later
"""A NAS in a lab, set up as an administrator would: default settings, the packages' own event scripts."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from ctdbpy.errors import LabError
from ctdbpy.lab import arbiter
from ctdbpy.lab.lab import Lab
from ctdbpy.lab.namespaces.state_dirs import DiskKind
from ctdbpy.lab.services import PASSWORD, USER, Cluster, Samba
from ctdbpy.lab.stack import domain, images
from ctdbpy.lab.stack.domain import Domain
from ctdbpy.lab.stack.spec import StackSpec
from ctdbpy.lab.stack.storage import FILE_SYSTEMS
from ctdbpy.lab.waiting import wait_until
from ctdbpy.nas.hosts.continuous import GLOBAL_SETTINGS
from ctdbpy.servers.smb.smb_conf import CONTINUOUS_SHARE

#: The cluster's name in the domain and in DNS.
NAME: Final = "nas"
#: Public addresses are 10.78.0.200 to .254.
_NODES_MAX: Final = 55
_SETTLE_TIMEOUT_S: Final = 180.0
_COPY_TIMEOUT_S: Final = 600.0
_CONTINUOUS: Final = {**GLOBAL_SETTINGS, **CONTINUOUS_SHARE}


def check_size(spec: StackSpec) -> None:
    """Raise `LabError` if a stack cannot have that number of nodes."""
    if not 1 <= spec.nodes <= _NODES_MAX:
        raise LabError(f"cannot build a stack of {spec.nodes} nodes: give 1 to {_NODES_MAX}")
    if spec.arbiter and spec.nodes != 2:
        raise LabError(f"cannot give {spec.nodes} nodes an arbiter: it is for two")


def copy_out(lab: Lab, host: str, directory: str) -> Path:
    """Return a copy of a directory, as a node reads it."""
    copy = lab.shell(host, "mktemp -d").strip()
    lab.shell(host, f"cp -R {directory}/. {copy}", timeout_s=_COPY_TIMEOUT_S)
    return lab.path(host, copy)


class Stack:
    """Nodes with a public address each, which serve one share to one user.

    Making the object downloads and builds what is missing (`images.prepare`). As a context manager, the NAS
    serves inside the block. `flavour`, `tunables`, `fencing`, `cluster_lock`, `cluster_file`, `second_path`
    and `environ` are those of `Cluster`, and `on_disk` and `disk` those of `Lab`. With ctdbpyd the
    links between nodes use TLS, as after `ctdbctl cluster init`. `storage_driver`: ctdbpyd uses the one for
    the file system. `smb_options` are added to smb.conf's global section, and `packages` to the nodes.
    `continuous`: the share is continuously available from the start, which needs Samba 4.25.
    `can_stall`: without it the shared directory is not mounted through FUSE, which is slow.
    """

    def __init__(
        self,
        spec: StackSpec,
        flavour: str,
        *,
        name: str | None = None,
        clients: int = 1,
        stays_up: bool = False,
        share: str = "share",
        tunables: Mapping[str, int] | None = None,
        fencing: bool = False,
        storage_driver: bool = False,
        continuous: bool = False,
        smb_options: Mapping[str, str] | None = None,
        packages: Sequence[str] = (),
        on_disk: bool = False,
        disk: DiskKind = "ext4",
        cluster_lock: bool | str = True,
        cluster_file: bool = False,
        second_path: bool = False,
        environ: Mapping[str, str] | None = None,
        can_stall: bool = True,
    ) -> None:
        check_size(spec)
        kind = FILE_SYSTEMS[spec.fs]
        image = images.prepare(
            spec.samba, flavour, [*kind.packages, *(domain.PACKAGES if spec.domain else ()), *packages]
        )
        servers = [
            *kind.servers,
            *([domain.CONTROLLER] if spec.domain else ()),
            *[arbiter.HOST] * spec.arbiter,
        ]
        self.spec = spec
        self._is_continuous = continuous
        self._smb_options = {**(_CONTINUOUS if continuous else {}), **(smb_options or {})}
        self.share = share
        self.addresses = [f"10.78.0.{200 + number}" for number in range(spec.nodes)]
        self.lab = Lab(
            name,
            spec.nodes,
            clients,
            stays_up=stays_up,
            on_disk=on_disk,
            servers=servers,
            image=str(image),
            cluster="directory" if kind.cluster == "fuse" and not can_stall else kind.cluster,
            disk=disk,
            kernel=kind.kernel(),
        )
        self.storage = kind(self.lab)
        self.cluster = Cluster(
            self.lab,
            flavour,
            events=True,
            public_addresses=[f"{address}/24" for address in self.addresses],
            tunables=tunables,
            fencing=fencing and not kind.has_pacemaker,
            cluster_lock=kind.lock if cluster_lock is True else cluster_lock,
            cluster_file=cluster_file,
            second_path=second_path,
            environ=environ,
            storage_driver=kind.driver if storage_driver else "",
            priority=True,
            tolerates_pauses=True,
            secure=flavour == "ctdbpy",
        )
        self._domain = Domain(self.lab) if spec.domain else None

    @property
    def user(self) -> str:
        """The name with which clients log in. The password is `services.PASSWORD`."""
        return f"{domain.WORKGROUP}\\{USER}" if self._domain else USER

    @property
    def versions(self) -> dict[str, str]:
        """The versions of Samba and of the file system, by package."""
        packages = ("samba", *self.storage.packages[:1])
        return {package: images.version(Path(self.lab.layout.image), package) for package in packages}

    def __enter__(self) -> Self:
        self.lab.up()
        try:
            self.start()
        except BaseException as error:
            self.lab.__exit__(type(error), error, error.__traceback__)
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.lab.__exit__(kind, error, trace)

    def start(self) -> None:
        """Set the NAS up in a lab that is up, and wait until it serves. Raises `LabError`."""
        first = self.lab.nodes[0]
        with ThreadPoolExecutor(1) as pool:
            provisioned = pool.submit(self._domain.create, USER, PASSWORD) if self._domain else None
            self.storage.create()
            self._on_all_nodes(self.storage.mount)
            self.lab.shell(self.storage.host_with_mount(first), f"mkdir -m 750 /cluster/{self.share}")
            self.cluster.configure()
            self._write_smb_conf()
            self._on_all_nodes(self.cluster.start)
            self.cluster.wait_healthy()
        if self._domain and provisioned:
            provisioned.result()
            self._domain.join(first, NAME, self.addresses)
            self._on_all_nodes(lambda host: self.cluster.enable_script(host, "49.winbind"))
        else:
            Samba(self.lab).add_user(USER, PASSWORD)
        if self._is_continuous:
            self._on_all_nodes(self._start_witness)
        self._on_all_nodes(lambda host: self.cluster.enable_script(host, "50.samba"))
        find_uid = f"id -u {shlex.quote(self.user)}"
        self.lab.wait_for(first, find_uid)
        uid = self.lab.shell(first, find_uid).strip()
        self.lab.wait_for(self.storage.host_with_mount(first), f"chown {uid} /cluster/{self.share}")
        self.wait_serving()

    def boot(self, host: str) -> None:
        """Power a node on, mount its file system and start its daemon."""
        self.lab.power_on(host)
        self.storage.mount(host)
        self.cluster.start(host)

    def copy_out(self, host: str) -> Path:
        """Return a directory with a copy of the share, as a node reads it."""
        return copy_out(self.lab, self.storage.host_with_mount(host), f"/cluster/{self.share}")

    def section(self, name: str) -> str:
        """Return the lines of smb.conf that offer the share's directory under this name."""
        own = {
            "path": self.storage.share_path(self.share),
            "read only": "no",
            **self.storage.share_parameters,
        }
        return f"[{name}]\n" + "".join(f"\t{parameter} = {value}\n" for parameter, value in own.items())

    def holders(self) -> dict[str, list[str]]:
        """Return the public addresses that the kernel of each node has. All nodes have to be running."""
        return {host: sorted(self.cluster.hosted(host)) for host in self.lab.nodes}

    def is_balanced(self) -> bool:
        """Return whether each node has one public address, and no two have the same."""
        return sorted(self.holders().values()) == [[address] for address in self.addresses]

    def wait_serving(self) -> None:
        """Wait until all nodes are healthy, and each has one address at which the user can open the share."""
        self.cluster.wait_healthy()
        wait_until("each node has one address", self.is_balanced, timeout_s=_SETTLE_TIMEOUT_S, pause_s=0.5)
        for address in self.addresses:
            login = ["smbclient", f"//{address}/{self.share}", "-U", f"{self.user}%{PASSWORD}", "-c", "ls"]
            self.lab.wait_for(self.lab.nodes[0], shlex.join(login))

    def _start_witness(self, host: str) -> None:
        if self.cluster.flavour == "ctdbpy":
            self.cluster.enable_script(host, "47.samba-dcerpcd")
        else:
            # Upstream's script needs a unit that Debian does not have.
            self.lab.shell(host, "mkdir -p /run/samba; /usr/libexec/samba/samba-dcerpcd -D --libexec-rpcds")

    def _write_smb_conf(self) -> None:
        options = {
            "clustering": "yes",
            "netbios name": NAME,
            # Device numbers differ between nodes, but Samba's locks need one id for each file.
            "vfs objects": "fileid",
            "fileid:algorithm": "fsname",
            **(domain.MEMBER_OPTIONS if self._domain else {}),
            **self._smb_options,
        }
        lines = "".join(f"\t{name} = {value}\n" for name, value in options.items())
        text = f"[global]\n{lines}{self.section(self.share)}"
        for host in self.lab.nodes:
            self.lab.path(host, "/etc/samba/smb.conf").write_text(text, encoding="ascii")
            if self.cluster.flavour == "debian" and self.storage.share_parameters:
                # Upstream's 50.samba looks for each share's path on the host.
                self.lab.shell(host, "echo CTDB_SAMBA_SKIP_SHARE_CHECK=yes >>/etc/ctdb/script.options")
        for host in self.lab.clients:
            self.lab.path(host, "/etc/samba/smb.conf").write_text("[global]\n", encoding="ascii")

    def _on_all_nodes(self, action: Callable[[str], None]) -> None:
        with ThreadPoolExecutor(len(self.lab.nodes)) as pool:
            list(pool.map(action, self.lab.nodes))
