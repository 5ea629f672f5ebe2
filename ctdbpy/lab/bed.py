# SPDX-License-Identifier: GPL-3.0-or-later
"""The test bed: the product as it is shipped, set up by the commands of the manual.

    with Bed(StackSpec(3, "4.25", "cephfs"), services=["nfs"]) as bed:
        bed.ctl("node drain 1 --yes")

It has no settings of its own. `ctdbctl cluster init` decides the cluster file, and `share add`, `export add`
and `lun add` configure the servers. The lab only does what a distribution does: it mounts, and starts D-Bus,
sshd and the daemon's unit at each boot. With `booted`, systemd does that, beside networkd and a firewall.
"""

from __future__ import annotations

import compileall
import json
import re
import shlex
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import ClassVar, Final, Self, TypeVar

from ctdbpy.admin.configuration.cluster_keys import generate_key
from ctdbpy.config import key_file
from ctdbpy.config.yaml.text_edits import load_as_strings, with_value
from ctdbpy.errors import LabError
from ctdbpy.lab import arbiter, firewall, logins, unit
from ctdbpy.lab.lab import Lab
from ctdbpy.lab.namespaces import host_init, systemd
from ctdbpy.lab.namespaces.state_dirs import BOOT_SCRIPT
from ctdbpy.lab.services import DAEMON_OUTPUT, FENCE_DEVICE, PASSWORD, RUN_DIRECTORIES, USER, Cluster
from ctdbpy.lab.stack import StackSpec, domain, images
from ctdbpy.lab.stack.stack import NAME, check_size
from ctdbpy.lab.stack.storage import FILE_SYSTEMS, ClusterFileSystem
from ctdbpy.lab.waiting import wait_until
from ctdbpy.wire.cluster_keys import keys_text

SERVICES: Final = ("smb", "nfs", "iscsi")
#: The export, the clients that it admits, and the uid and gid of its owner. That is the SMB user's uid, too.
EXPORT, CLIENT_NETWORK, UID = "/cluster/export", "10.78.0.0/24", 2000
#: The target is at the first public address. It has LUN 1, and admits this initiator.
TARGET, INITIATOR = "iqn.2026-01.test.lab:disk", "iqn.2026-01.test.lab:client"
LUN_FILE, LUN_BYTES = "/cluster/disks/lun1", 16 << 20
GANESHA_PID_FILE: Final = "/run/ganesha.pid"

#: What every bed's image has, and what `kernel_nfs` adds.
PACKAGES: Final = (
    "openssh-client",
    "openssh-server",
    "nfs-ganesha",
    "nfs-common",
    "rpcbind",
    "dbus",
    "conntrack",
    "tgt",
    "acl",
    "gpg",
)
KERNEL_NFS_PACKAGES: Final = ("nfs-kernel-server", "kmod")

_TREE: Final = Path(__file__).resolve().parents[2]
_CLUSTER_FILE: Final = "/etc/ctdbpy/cluster.yaml"
_TIMEOUT_S: Final = 240.0
_FAILBACK_POLL_S: Final = 3.0
#: systemd waits this long for a mount, and then starts the daemon without it.
_MOUNT_TIMEOUT_S: Final = 90
#: Without an image, this stands in for the package's /usr/share/ctdb.
_TREE_DATA: Final = "/var/local/ctdbpy"
_START_HOST: Final = f"""
test ! -d {_TREE_DATA} || mount --bind {_TREE_DATA} /usr/share/ctdb
if [ ! -d /run/systemd/system ]; then
    mkdir -p /run/dbus /run/rpcbind /run/ganesha /run/samba
    dbus-daemon --system --fork
fi
"""
_PREPARE_GANESHA: Final = """
test -d /var/local/nfs || cp -a /var/lib/nfs /var/local/nfs
mount --bind /var/local/nfs /var/lib/nfs
# Other tests install the kernel's server in the same image, and 60.nfs would prefer it.
test ! -e /usr/sbin/exportfs || mount --bind /dev/null /usr/sbin/exportfs
"""
#: What systemd would do. For `crossmnt`, rpc.mountd crashes without /etc/mtab.
_PREPARE_KERNEL_NFS: Final = """
if [ ! -d /run/systemd/system ]; then
    ln -sf /proc/self/mounts /etc/mtab
    modprobe -a nfsd rpcsec_gss_krb5
    mount -t nfsd nfsd /proc/fs/nfsd
fi
"""
#: The words of systemctl for the requests of `lab.unit`.
_SYSTEMCTL: Final = {unit.STOP: "stop", unit.RESTART: "restart", unit.KILL: "kill --kill-who=main -s KILL"}
_GET_GRACE: Final = (
    *("dbus-send", "--system", "--print-reply", "--reply-timeout=5000", "--dest=org.ganesha.nfsd"),
    *("/org/ganesha/nfsd/admin", "org.ganesha.nfsd.admin.get_grace"),
)

_T = TypeVar("_T")


class Bed:
    """Nodes with a public address each. As a context manager, they serve inside the block.

    - spec: a stack, whose image is built when the object is made. A number means so many nodes with this
      machine's packages, this source tree, and a shared directory.
    - services: those of `SERVICES` to add at the start, if the file system can serve them. The packages of
      all of them are installed.
    - node_names: for `cluster init`. By default a node has the name of its host.
    - init_options: more words for `cluster init`. tunables: added to its file. A test says why it needs any.
    - fencing: the lab's power switch is each node's fence device, unless it is Pacemaker's.
    - can_stall: a shared directory is mounted through FUSE, which NFS-Ganesha cannot export.
    - booted: the nodes boot systemd, which runs the packages' own units. systemd-networkd has the fixed
      addresses, and `firewall` admits only the ports of the manual.
    - kernel_nfs: the kernel's NFS server instead of NFS-Ganesha, for which the nodes need kernels of their
      own, as on "cephfs-kernel". `kill_nfs_server` and the questions about grace periods know only Ganesha.
    - spares: so many further hosts have the packages and the mount, but are no nodes of the cluster.
    - packages: for the image. environ: for the daemon. logs: the block's end copies all logs there.

    `cluster` answers questions about the daemons (`tool`, `leader`, `pid`, `log`). Methods raise `LabError`.
    """

    #: The cluster daemon, and the name of its unit.
    flavour: ClassVar[str] = "ctdbpy"
    unit_name: ClassVar[str] = "ctdbpyd"

    def __init__(
        self,
        spec: StackSpec | int = 3,
        services: Collection[str] = SERVICES,
        *,
        name: str | None = None,
        clients: int = 1,
        stays_up: bool = False,
        share: str = "share",
        node_names: Sequence[str] = (),
        init_options: Sequence[str] = (),
        tunables: Mapping[str, int] | None = None,
        fencing: bool = False,
        can_stall: bool = False,
        booted: bool = False,
        kernel_nfs: bool = False,
        spares: int = 0,
        packages: Sequence[str] = (),
        environ: Mapping[str, str] | None = None,
        logs: Path | None = None,
    ) -> None:
        if unknown := sorted(set(services) - set(SERVICES)):
            raise LabError(f"cannot serve '{unknown[0]}': give some of {', '.join(SERVICES)}")
        self._has_image = isinstance(spec, StackSpec)
        self.spec = spec = spec if isinstance(spec, StackSpec) else StackSpec(spec, images.default_samba())
        check_size(spec)
        kind = FILE_SYSTEMS[spec.fs]
        fencing = fencing and not kind.has_pacemaker
        if kernel_nfs and not kind.is_in_kernel:
            raise LabError(f"cannot run the kernel's NFS server on '{spec.fs}': its nodes share one kernel")
        wanted = [*kind.packages, *PACKAGES, kind.fsal_package, *domain.PACKAGES * spec.domain, *packages]
        if booted:
            wanted.append("systemd")
        if kernel_nfs:
            wanted += KERNEL_NFS_PACKAGES
        self.lab = Lab(
            name,
            spec.nodes + spares,
            clients,
            stays_up=stays_up,
            servers=[*kind.servers, *[domain.CONTROLLER] * spec.domain, *[arbiter.HOST] * spec.arbiter],
            image=str(images.prepare(spec.samba, self.flavour, wanted)) if self._has_image else "/",
            cluster="directory" if kind.cluster == "fuse" and not can_stall else kind.cluster,
            kernel=kind.kernel(),
            booted=booted,
        )
        self.storage = kind(self.lab)
        self.cluster = Cluster(self.lab, self.flavour, members=spec.nodes, fencing=fencing, environ=environ)
        #: The hosts of the cluster, and the others.
        self.nodes, self.spares = self.lab.nodes[: spec.nodes], self.lab.nodes[spec.nodes :]
        self.services = [each for each in services if each in kind.services]
        self.share = share
        #: The name with which SMB clients log in. The password is `services.PASSWORD`.
        self.user = f"{domain.WORKGROUP}\\{USER}" if spec.domain else USER
        self.addresses = [f"10.78.0.{200 + number}" for number in range(spec.nodes)]
        self.nfs_versions = (3,) if kernel_nfs else kind.nfs_versions
        self._start_host = (_PREPARE_KERNEL_NFS if kernel_nfs else _PREPARE_GANESHA) + _START_HOST
        self._node_names = node_names or self.nodes
        self._init_options = init_options
        self._tunables = tunables or {}
        self._fencing = fencing
        self._environ = environ or {}
        self._logs = logs
        self._asked_s = 0.0
        self._failback_waits = False

    def __enter__(self) -> Self:
        self.lab.up()
        try:
            self.start()
        except BaseException as error:
            self.__exit__(type(error), error, error.__traceback__)
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            if self._logs:
                self.lab.save_logs(self._logs)
        finally:
            self.lab.__exit__(kind, error, trace)

    # --- setting up -------------------------------------------------------------------------------

    def start(self, log: Callable[[str], None] = lambda _text: None) -> None:
        """Set the NAS up in a lab that is up. NFS may still be in its first grace period afterwards.

        log: gets each step when it begins.
        """
        log("preparing the hosts and their file system")
        self.prepare_hosts()
        log("checking the hosts, and configuring the cluster: ctdbctl cluster init")
        self._init_cluster()
        log("starting the daemons")
        self.on_all_nodes(self.start_daemon)
        self.wait_balanced()
        # NFS comes first, so that its grace period passes while the others are added.
        if "nfs" in self.services:
            log("adding an NFS export: ctdbctl export add")
            self.add_export()
        if self.spec.domain:
            log("joining the domain: ctdbctl domain join")
            join = f"ctdbctl domain join {domain.REALM.lower()} --name {NAME} --password-file - --yes"
            self.lab.shell("n0", f"echo {domain.ADMIN_PASSWORD} | {join}")
        if "smb" in self.services:
            log("adding an SMB share: ctdbctl share add")
            self.add_share()
        if "iscsi" in self.services:
            log("adding an iSCSI disk: ctdbctl lun add")
            self.add_lun()
        if self.services:
            log("waiting until all nodes are healthy")
            self.wait_balanced()

    def prepare_hosts(self) -> None:
        """The first part of `start`: give all hosts the packages, ssh and the mount, but no cluster."""
        if not self._has_image:
            # Hosts cannot write to the tree, so each of their commands would compile it again.
            compileall.compile_dir(_TREE / "ctdbpy", quiet=2)
        if self.spec.arbiter:
            arbiter.install(self.lab)
        with ThreadPoolExecutor() as pool, tempfile.TemporaryDirectory() as scratch:
            jobs = [pool.submit(self.storage.create)]
            if self.spec.domain:
                jobs.append(pool.submit(domain.Domain(self.lab).create, USER, PASSWORD))
            _on_all(self.lab.nodes, self._install)
            logins.allow_logins(self.lab, Path(scratch), [arbiter.HOST] * self.spec.arbiter)
            for job in jobs:
                job.result()
        _on_all(self.lab.nodes, self.storage.mount)

    def add_share(self) -> None:
        """Add the share `share`, to which `user` can write."""
        self.ctl(f"share add {self.share} {self.storage.share_path(self.share)} {self.storage.share_options}")
        if not self.spec.domain:
            for host in self.nodes:
                self.lab.shell(host, f"useradd --non-unique --uid {UID} --groups users -M {USER}")
            self.lab.shell("n0", f"printf '%s\\n' {PASSWORD} {PASSWORD} | smbpasswd -s -a {USER}")

    def add_export(self) -> None:
        """Add `EXPORT`."""
        self.ctl(f"export add {EXPORT} {CLIENT_NETWORK} --owner {UID}")

    def add_lun(self) -> None:
        """Add `TARGET` with its LUN."""
        portal = f"--address {self.addresses[0]} --initiator {INITIATOR}"
        self.ctl(f"lun add {TARGET} {LUN_FILE} --size {LUN_BYTES} {portal}")

    # --- what an administrator does ---------------------------------------------------------------

    def ctl(self, line: str, host: str = "n0", *, check: bool = True) -> str:
        """Run `ctdbctl` with these words, and return its output. Without `check`, also its errors."""
        done = self.lab.run(host, ["ctdbctl", *shlex.split(line)], timeout_s=_TIMEOUT_S, check=check)
        return done.stdout if check else done.stdout + done.stderr

    def refusal(self, line: str, host: str = "n0") -> str:
        """Run `ctdbctl` with words that it has to refuse in one line, and return that line."""
        done = self.lab.run(host, ["ctdbctl", *shlex.split(line)], timeout_s=_TIMEOUT_S, check=False)
        if done.returncode != 1 or done.stderr.count("\n") != 1:
            raise LabError(
                f"cannot get a refusal of '{line}': exit code {done.returncode}; "
                f"output:\n{done.stdout}{done.stderr}"
            )
        return done.stderr

    def add_users(self, *names: str) -> None:
        """Add local users by `user add`. Their password is `services.PASSWORD`."""
        for name in names:
            argv = ["ctdbctl", "user", "add", name, "--password-file", "-"]
            self.lab.run("n0", argv, input=f"{PASSWORD}\n", timeout_s=_TIMEOUT_S)

    def boot(self, host: str) -> None:
        """Power a node on, unless the cluster has. It mounts, and starts its daemon, after this returns."""
        if self.lab.power(host) == "off":
            self.lab.power_on(host)

    def prepare_boot(self, host: str) -> None:
        """Have a host with systemd start sshd and mount at each boot."""
        script = f"{self._start_host}{logins.START_SSHD}\n{_mount_script(self.storage, host)}"
        self.lab.path(host, BOOT_SCRIPT).write_text(script, encoding="utf-8")

    def start_daemon(self, host: str) -> None:
        """As `systemctl enable --now`. The node is not healthy yet when this returns."""
        if self.lab.layout.booted:
            self.prepare_boot(host)
            self.lab.shell(host, f"systemctl enable --now {self.unit_name}")
            return
        script = f"{self._start_host}{logins.START_SSHD}\n{boot_script(self.cluster, self.storage, host)}"
        self.lab.path(host, BOOT_SCRIPT).write_text(script, encoding="utf-8")
        argv = ["sh", "-c", boot_script(self.cluster, None, host)]
        self.lab.spawn(host, argv, self.lab.path(host, DAEMON_OUTPUT), stay=True)

    def stop_daemon(self, host: str) -> None:
        """As `systemctl stop`. Returns when the daemon has ended."""
        self._end_daemon(host, unit.STOP)

    def restart_daemon(self, host: str) -> None:
        """As `systemctl restart`. Returns when the old daemon has ended."""
        self._end_daemon(host, unit.RESTART)

    def kill_daemon(self, host: str) -> None:
        """SIGKILL the daemon. Its unit starts it again a second later."""
        self._end_daemon(host, unit.KILL)

    def kill_nfs_server(self, host: str, signal: str = "KILL") -> None:
        """Send a signal to NFS-Ganesha. "STOP" makes it hang."""
        if self.lab.layout.booted:
            self.lab.shell(host, f"systemctl kill -s {signal} nfs-ganesha")
        else:
            self.lab.shell(host, f"kill -{signal} $(cat {GANESHA_PID_FILE})")

    def balance(self) -> bool:
        """Return `is_balanced`. While that is False, this calls `end_failback_wait`."""
        held = sorted(self.holders().values())
        is_balanced = held == [[address] for address in self.addresses]
        # While nodes start, a question would only take their CPU time.
        if not is_balanced and sum(map(len, held)) == len(self.addresses):
            self.end_failback_wait()
        return is_balanced

    def end_failback_wait(self) -> None:
        """If a failback has waited for SMB clients for some seconds, make it, which breaks their locks.

        Call this repeatedly. It asks for the status only now and then, and ignores errors.
        """
        if self.flavour != "ctdbpy" or time.monotonic() - self._asked_s < _FAILBACK_POLL_S:
            return
        for host in self._running()[:1]:
            with suppress(LabError):
                status = self.lab.run(host, ["ctdbctl", "status", "--check"], timeout_s=20, check=False)
                waited, self._failback_waits = self._failback_waits, "[failback_waits]" in status.stdout
                if waited and self._failback_waits:
                    self._failback_waits = False
                    self.lab.run(host, ["ctdbctl", "ip", "distribute", "--now"], timeout_s=60, check=False)
        self._asked_s = time.monotonic()

    def on_all_nodes(self, action: Callable[[str], _T]) -> list[_T]:
        """Call a function for all nodes at once."""
        return _on_all(self.nodes, action)

    # --- questions --------------------------------------------------------------------------------

    def holders(self) -> dict[str, list[str]]:
        """Return those of `addresses` that each node's kernel has. One that is off or paused has none."""
        found: dict[str, list[str]] = {host: [] for host in self.nodes}
        for host in self._running():
            words = self.lab.shell(host, "ip -brief -4 address show dev pub0").split()
            found[host] = [address for address in self.addresses if f"{address}/24" in words]
        return found

    def backends(self) -> dict[str, list[str]]:
        """Return those of `addresses` at which each node keeps forwarded clients."""
        found: dict[str, list[str]] = {host: [] for host in self.nodes}
        for host in self._running():
            words = self.lab.shell(host, "ip -brief -4 address show dev lo").split()
            found[host] = [address for address in self.addresses if f"{address}/32" in words]
        return found

    def host_of(self, address: str) -> str | None:
        """Return the node that has a public address."""
        return next((host for host, own in self.holders().items() if address in own), None)

    def is_balanced(self) -> bool:
        """Return whether each node has one public address, and no two have the same."""
        return sorted(self.holders().values()) == [[address] for address in self.addresses]

    def is_in_grace(self, host: str) -> bool | None:
        """Return whether a node's NFS server is in a grace period; None if it does not answer."""
        done = self.lab.run(host, _GET_GRACE, timeout_s=_TIMEOUT_S, check=False)
        found = re.search(r"boolean (\w+)", done.stdout)
        return found[1] == "true" if found else None

    def wait_balanced(self, timeout_s: float = _TIMEOUT_S) -> None:
        """Wait until each node has one address, and all are healthy. See `balance`."""
        wait_until("each node has one address", self.balance, timeout_s=timeout_s, pause_s=0.3)
        self.lab.wait_for("n0", "ctdb nodestatus all", timeout_s=timeout_s)

    def wait_serving(self, timeout_s: float = _TIMEOUT_S) -> None:
        """As `wait_balanced`, and then until `user` can open `share` at each address."""
        self.wait_balanced(timeout_s)
        for address in self.addresses:
            login = ["smbclient", f"//{address}/{self.share}", "-U", f"{self.user}%{PASSWORD}", "-c", "ls"]
            self.lab.wait_for("n0", shlex.join(login), timeout_s=timeout_s)

    def wait_no_grace(self, timeout_s: float = _TIMEOUT_S) -> None:
        """Wait until the NFS server of each node that has an address grants new locks."""
        wait_until(
            "no NFS server is in a grace period",
            lambda: {self.is_in_grace(host) for host, own in self.holders().items() if own} == {False},
            timeout_s=timeout_s,
            pause_s=0.5,
        )

    # --- private ----------------------------------------------------------------------------------

    def _install(self, host: str) -> None:
        """Make a host look as it does when the packages have just been installed."""
        lab = self.lab
        if lab.layout.booted:
            self._install_units(host)
        if not self._has_image and self.flavour == "ctdbpy":
            data, scripts = lab.path(host, _TREE_DATA), _TREE / "eventscripts"
            for pattern, place in (("*.script", "events/legacy"), ("winbind*.sh", "scripts")):
                (data / place).mkdir(parents=True)
                for script in scripts.glob(pattern):
                    shutil.copy(script, data / place)
            for name in ("functions", "statd-callout", "notify.sh"):
                shutil.copy(scripts / name, data)
            # The machine has the files of Debian's ctdb there.
            shutil.rmtree(lab.path(host, "/etc/ctdb"), ignore_errors=True)
            lab.path(host, "/etc/ctdb/events/legacy").mkdir(parents=True)
            shutil.copy(_TREE / "etc/logrotate", lab.path(host, "/etc/logrotate.d/ctdbpy"))
            postinst = (_TREE / "packaging/debian/postinst").read_text(encoding="utf-8")
            lab.shell(host, f"py3compile() {{ :; }}; set -- configure\n{postinst}")
        lab.shell(host, f"{self._start_host}mkdir -p /etc/ctdbpy")
        lab.shell(host, "cp /usr/share/samba/smb.conf /etc/samba; mkdir /var/lib/samba/printers")
        if lab.layout.cluster == "directory":
            # The directory is on a tmpfs, which NFS-Ganesha 6 would refuse to export.
            lab.shell(host, "rm -f /etc/mtab; echo cluster /cluster ext4 rw 0 0 >/etc/mtab")
        self.cluster.install_programs(host)

    def _install_units(self, host: str) -> None:
        """Wait for the end of a node's boot, and give it its firewall and the package's units."""
        self.lab.wait_for(host, "systemctl is-active multi-user.target")
        units = self.lab.path(host, systemd.UNITS)
        environ = dict(self._environ)
        if not self._has_image and self.flavour == "ctdbpy":
            text = (_TREE / "etc/ctdbpyd.service").read_text(encoding="utf-8")
            text = text.replace("/usr/bin/ctdbpyd", f"{sys.executable} -m ctdbpy.daemon")
            (units / "ctdbpyd.service").write_text(text, encoding="utf-8")
            environ |= {"PYTHONPATH": str(_TREE), "PATH": host_init.ENVIRONMENT["PATH"]}
            text = (_TREE / "etc/ctdbpy-api.service").read_text(encoding="utf-8")
            text = text.replace("/usr/bin/ctdbpy-api", f"{sys.executable} -P -m ctdbpy.api.server")
            # The tree may lie in a home directory.
            text = text.replace("ProtectHome=yes", f'Environment="PYTHONPATH={_TREE}"')
            (units / "ctdbpy-api.service").write_text(text, encoding="utf-8")
        lines = "".join(f'Environment="{name}={value}"\n' for name, value in environ.items())
        # Without systemd, Samba's servers inherit the daemon's environment.
        for name in (self.unit_name, "smbd", "winbind"):
            (units / f"{name}.service.d").mkdir()
            (units / f"{name}.service.d/lab.conf").write_text(f"[Service]\n{lines}", encoding="utf-8")
        firewall.enable(self.lab, host)

    def _init_cluster(self) -> None:
        """Install the files of `cluster init`. Without systemd it would start daemons without a unit."""
        lab = self.lab
        nodes = zip(self._node_names, self.nodes, strict=True)
        words = [f"--node={name}={lab.address(host, 'private')}" for name, host in nodes]
        words += [f"--address={address}/24" for address in self.addresses]
        if self.spec.arbiter:
            words.append(f"--arbiter={lab.address(arbiter.HOST, 'private')}")
        needs_lock = self.spec.nodes == 2 and not self.spec.arbiter
        words += ["--lock", self.storage.lock if needs_lock else "none", *self._init_options]
        answer = self.ctl(f"--json cluster init --dry-run --yes {shlex.join(words)}")
        text = json.loads(answer)["cluster_file"]["text"]
        for name, value in self._tunables.items():
            text = with_value(text, ("tunables", name), str(value), _CLUSTER_FILE)
        document = load_as_strings(text)
        if self._fencing:
            document["nodes"] = [{**node, "fence": [FENCE_DEVICE]} for node in document["nodes"]]
            text = "".join(f"{key}: {json.dumps(value)}\n" for key, value in document.items())
        if (lock := document.get("cluster lock", "")).startswith("/"):
            lab.shell("n0", shlex.join(["mkdir", "-p", str(Path(lock).parent)]))
        keys = keys_text((generate_key(()),))
        for host in self.nodes:
            lab.path(host, _CLUSTER_FILE).write_text(text, encoding="utf-8")
            key = lab.path(host, "/etc/ctdbpy/cluster.key")
            key.touch(key_file.MODE)
            key.write_text(keys, encoding="ascii")

    def _end_daemon(self, host: str, request: str) -> None:
        if self.lab.layout.booted:
            self.lab.shell(host, f"systemctl {_SYSTEMCTL[request]} {self.unit_name}")
            return

        def events() -> int:
            return len(unit.read_events(self.lab.path(host, DAEMON_OUTPUT).read_text("utf-8", "replace")))

        before = events()
        self.cluster.ask_unit(host, request)
        wait_until(f"the daemon of '{host}' has ended", lambda: events() > before, timeout_s=_TIMEOUT_S)

    def _running(self) -> list[str]:
        powered = {row["name"] for row in self.lab.status() if row["power"] == "on"}
        return [host for host in self.nodes if host in powered]


def boot_script(cluster: Cluster, storage: ClusterFileSystem | None, host: str) -> str:
    """Return the lines of shell by which a node mounts, and then runs its daemon under its unit."""
    return (
        f"{_mount_script(storage, host)}"
        f"mkdir -p {' '.join(RUN_DIRECTORIES)}\n"
        f"exec {shlex.join(cluster.service_command(host))} >>{DAEMON_OUTPUT} 2>&1\n"
    )


def _on_all(hosts: Sequence[str], action: Callable[[str], _T]) -> list[_T]:
    with ThreadPoolExecutor(len(hosts)) as pool:
        return list(pool.map(action, hosts))


def _mount_script(storage: ClusterFileSystem | None, host: str) -> str:
    mount = shlex.join(["sh", "-ec", storage.boot_script(host)]) if storage else ":"
    attempts = shlex.quote(f"until {mount}; do sleep 1; done")
    return f"timeout --foreground {_MOUNT_TIMEOUT_S} sh -c {attempts} || true\n"
