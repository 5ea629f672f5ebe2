# SPDX-License-Identifier: GPL-3.0-or-later
"""Freshly installed Debian hosts, booted with systemd-nspawn, for tests that need systemd, dpkg or ssh.

    with BootedLab(image("4.22"), nodes=3, domain=True) as lab:
        lab.nodes[0].shell("ctdbctl cluster init …")

Each host writes to its own overlay of the image. eth0 is the private network, and eth1 the public one. The
networks reach nothing else. All hosts live in the namespaces of one supervisor, which removes everything when
its standard input closes, so also when the test is killed. Nodes may boot kernels of their own instead.
"""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import sys
import uuid
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from types import TracebackType
from typing import Final, Self

import psutil

from ctdbpy.errors import LabError
from ctdbpy.lab.namespaces import guest, guest_agent, state_dirs
from ctdbpy.lab.namespaces.kernel import enter_network
from ctdbpy.lab.namespaces.state_dirs import Layout, Ownership, ProcessIdentity
from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.stack import domain, images, storage
from ctdbpy.lab.uml import kernel
from ctdbpy.lab.waiting import wait_until

#: One list for all tests, because each new package makes new images.
PACKAGES: Final = (
    *("systemd", "dbus", "openssh-server", "openssh-client", "krb5-user", "bind9-host", "bind9-dnsutils"),
    *domain.PACKAGES,
)
#: Free for a cluster's public addresses, with /24 on eth1.
ADDRESSES: Final = ("192.0.2.11", "192.0.2.12", "192.0.2.13")

_TIMEOUT_S: Final = 180.0
_PROVISION_TIMEOUT_S: Final = 600.0
_ENVIRONMENT: Final = (
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    *("LANG=C.UTF-8", "HOME=/root", "DEBIAN_FRONTEND=noninteractive"),
)
#: Other units are disabled: an image also has the servers that other labs have asked for.
_NODE_UNITS: Final = ("ssh", "smbd", "nmbd", "winbind", "ctdb", "remote-fs")
#: Its arguments are the lab's directory and its cgroups. When `cat` exits, the kernel kills all hosts.
_SUPERVISOR: Final = """
trap : HUP INT TERM
unshare --net --mount --pid --fork --kill-child --mount-proc cat
directory=$1
shift
for group; do find "$group" -depth -type d -delete; done
rm -rf --one-file-system "$directory"
"""
#: The last lines of process 1 in a node with a kernel of its own.
_BOOT_SYSTEMD: Final = f"""
cat >/etc/systemd/system/lab-agent.service <<END
[Service]
ExecStart=python3 -IS {guest.AGENT} serve
KillMode=process
END
mkdir -p /etc/systemd/system/multi-user.target.wants
ln -sf ../lab-agent.service /etc/systemd/system/multi-user.target.wants
# These would take most of the boot's time.
for each in ldconfig.service systemd-hwdb-update.service getty.target; do
    ln -sf /dev/null /etc/systemd/system/$each
done
exec /lib/systemd/systemd --unit=multi-user.target --show-status=no
"""


def image(samba: str, flavour: str = "ctdbpy", packages: Sequence[str] = ()) -> Path:
    """Return a bootable root directory. The arguments are those of `images.prepare`."""
    return images.prepare(samba, flavour, [*PACKAGES, *packages])


class Host:
    """One host. Scripts run with `sh -e` as root, in /root. Methods raise `LabError` after their timeout."""

    def __init__(self, name: str, number: int, cleanup: ExitStack) -> None:
        self.name = name
        self.private = f"10.0.0.{number}"
        self.public = f"192.0.2.{number}"
        #: A process in the host's namespaces.
        self.pid = 0
        #: It has a kernel of its own. `path` does not work for it.
        self.is_guest = False
        self._cleanup = cleanup

    def argv(self, *argv: str) -> list[str]:
        """Return the command that runs a program of the host."""
        enter = ["nsenter", f"--target={self.pid}", "--all"]
        relay = (sys.executable, "-IS", guest_agent.__file__, "run") if self.is_guest else ()
        return [*enter, "env", "-i", "--chdir=/root", *_ENVIRONMENT, *relay, *argv]

    def network_argv(self, *argv: str) -> list[str]:
        """Return the command that runs a program of this machine in the host's network."""
        return ["setpriv", "--pdeathsig", "KILL", "nsenter", f"--target={self.pid}", "--net", *argv]

    @contextmanager
    def network(self) -> Iterator[None]:
        """Within the block, new sockets and threads of the calling thread are in the host's network."""
        with open(f"/proc/{self.pid}/ns/net", "rb") as own, open("/proc/thread-self/ns/net", "rb") as before:
            enter_network(own.fileno())
            try:
                yield
            finally:
                enter_network(before.fileno())

    def run(
        self, script: str, *, stdin: str = "", timeout_s: float = _TIMEOUT_S
    ) -> subprocess.CompletedProcess[str]:
        """Run a script that may fail."""
        argv = self.argv("sh", "-ec", script)
        try:
            return subprocess.run(
                argv, input=stdin, capture_output=True, errors="replace", timeout=timeout_s, check=False
            )
        except subprocess.TimeoutExpired as error:
            output = ((error.stdout or b"") + (error.stderr or b"")).decode(errors="replace")
            raise LabError(f"cannot run '{script}' on {self.name} in {timeout_s:g} s:\n{output}") from None

    def shell(self, script: str, *, stdin: str = "", timeout_s: float = _TIMEOUT_S) -> str:
        """Run a script that has to succeed, and return its standard output."""
        done = self.run(script, stdin=stdin, timeout_s=timeout_s)
        if done.returncode:
            output = done.stdout + done.stderr
            raise LabError(f"cannot run '{script}' on {self.name}: exit code {done.returncode}\n{output}")
        return done.stdout

    def wait_for(self, script: str, *, timeout_s: float = _TIMEOUT_S) -> None:
        """Repeat a script until it succeeds."""
        try:
            wait_until(script, lambda: not self.run(script).returncode, timeout_s=timeout_s, pause_s=0.5)
        except LabError:
            self.shell(script)  # Its error has the output.

    def spawn(self, script: str) -> subprocess.Popen[str]:
        """Start a script, with one pipe for its input and one for all its output. It ends with the lab."""
        argv, pipe = self.argv("sh", "-ec", script), subprocess.PIPE
        return self._cleanup.enter_context(
            subprocess.Popen(argv, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, errors="replace")
        )

    def path(self, name: str) -> Path:
        """Return the path at which this process finds a file of the host."""
        path = Path(f"/proc/{self.pid}/root")
        for part in Path(name).relative_to("/").parts:
            path /= part
            if path.is_symlink() and path.readlink().is_absolute():
                raise LabError(f"cannot reach '{name}' on {self.name}: the link '{part}' leaves the host")
        return path


class BootedLab:
    """Nodes n0, n1 …, which share /clusterfs, and a client. They are up inside a `with` block.

    domain: `controller` serves the domain of `lab.stack.domain`, and is the name server of all hosts.
    ssh: root can log in from each node on each node.
    shared: if false, the nodes have no /clusterfs, and can mount a file system by FUSE.
    ceph: the host `ceph` serves CephFS on the private network. The image needs `CephFs.packages`.
    kernels: each node boots a kernel of its own, and has the shared disk `guest.SHARED_DISK`.
    `switch` is a host with this machine's programs, on both networks but without an address.
    """

    def __init__(
        self,
        image: Path,
        nodes: int = 3,
        *,
        domain: bool = False,
        ssh: bool = True,
        shared: bool = True,
        ceph: bool = False,
        kernels: bool = False,
    ) -> None:
        self._image = image
        self._has_domain = domain
        self._has_ssh = ssh
        self._is_shared = shared
        self._has_ceph = ceph
        self._name = f"booted-{uuid.uuid4().hex[:8]}"
        self._cgroups = [each / self._name for each in _own_cgroups()]
        self._cleanup = ExitStack()
        self._containers: dict[Host, subprocess.Popen[bytes]] = {}
        self.switch = Host("switch", 0, self._cleanup)
        self.nodes = [Host(f"n{number}", number + 1, self._cleanup) for number in range(nodes)]
        self._kernel = str(kernel.prepare_for_nodes()) if kernels else ""
        for each in self.nodes:
            each.is_guest = kernels
        self.controller = Host("dc", 50, self._cleanup)
        self.ceph = Host("ceph", 60, self._cleanup)
        self.client = Host("client", 100, self._cleanup)

    def __enter__(self) -> Self:
        state_dir = state_dirs.create(self._name)
        self._directory = state_dir.root
        argv = ["sh", "-c", _SUPERVISOR, "sh", *map(str, (self._directory, *self._cgroups))]
        self._supervisor = subprocess.Popen(argv, stdin=subprocess.PIPE, start_new_session=True)
        try:
            state_dir.write_layout(Layout(0, 0, image=str(self._image)))
            state_dir.write_ownership(
                Ownership(ProcessIdentity.of(self._supervisor.pid), ProcessIdentity.of(os.getpid()))
            )
            self._start()
        except BaseException as error:
            self.__exit__(type(error), error, error.__traceback__)
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            if isinstance(error, Exception):
                error.add_note(self.logs())
        finally:
            self._supervisor.communicate(timeout=_TIMEOUT_S)
            self._cleanup.close()

    def on_nodes(self, script: str, *, timeout_s: float = _TIMEOUT_S) -> list[str]:
        """Run a script on all nodes at once, and return their outputs."""
        with ThreadPoolExecutor(len(self.nodes)) as pool:
            return list(pool.map(lambda node: node.shell(script, timeout_s=timeout_s), self.nodes))

    def reset(self, node: Host) -> None:
        """Cut a node's power, and boot it again. Its files lose no write."""
        self.power_off(node)
        self.boot(node)

    def complete_reboot(self, node: Host, timeout_s: float) -> None:
        """Wait until a node has shut down for a reboot, and boot it again."""
        self._containers[node].wait(timeout_s)
        self.power_off(node)
        self.boot(node)

    def reinstall(self, node: Host) -> None:
        """Cut a node's power, and boot it from a new disk. It keeps its address and its keys for ssh."""
        kept = node.shell("tar c /root/.ssh /etc/ssh | base64")
        self.power_off(node)
        directory = shlex.quote(str(self._directory / node.name))
        self.switch.shell(f"umount {directory}/root; rm -r {directory}")
        self._install(node)
        self.boot(node)
        node.wait_for("systemctl is-active multi-user.target")
        node.shell("base64 -d | tar x -C /", stdin=kept)

    def add_node(self) -> Host:
        """Boot a further host with the next name and addresses. Root cannot log in there by ssh yet."""
        node = Host(f"n{len(self.nodes)}", len(self.nodes) + 1, self._cleanup)
        self.nodes.append(node)
        self._install(node)
        self.boot(node)
        node.wait_for("systemctl is-active multi-user.target")
        return node

    def logs(self, lines: int = 40) -> str:
        """Return the end of each host's journal and daemon log."""
        script = f"journalctl --no-pager -n {lines}; tail -n {lines} /var/log/ctdb/log.ctdb"
        hosts = [host for host in (*self.nodes, self.controller) if host.pid]
        return "\n".join(f"The logs of {host.name} end:\n{host.run(script).stdout}" for host in hosts)

    def has_power(self, node: Host) -> bool:
        return self._containers[node].poll() is None

    def power_off(self, node: Host) -> None:
        """Cut a node's power."""
        self.switch.shell(f"ip link delete {node.name}-eth0; ip link delete {node.name}-eth1")
        if self._containers[node].poll() is None:
            os.kill(node.pid, signal.SIGKILL)
        self._containers[node].wait(_TIMEOUT_S)
        self.switch.shell(f"ip netns delete {node.name}")

    def _start(self) -> None:
        self.switch.pid = _wait_for_descendant(self._supervisor, "cat")
        self.switch.shell(
            """
            mount -t tmpfs tmpfs /run
            ip link add net-eth0 up type bridge
            ip link add net-eth1 up type bridge
            """
        )
        servers = ([self.controller] if self._has_domain else []) + ([self.ceph] if self._has_ceph else [])
        for host in (*servers, *self.nodes, self.client):
            self._install(host)
            self.boot(host)
        if self._has_domain:
            self._create_domain()
        if self._has_ceph:
            self._create_cephfs()
        for node in self.nodes:
            node.wait_for("systemctl is-active multi-user.target")
        if self._has_ssh:
            self._allow_ssh()

    def _install(self, host: Host) -> None:
        """Make the host's root directory."""
        dns_name = domain.REALM.lower()
        hosts = ["127.0.0.1 localhost", *(f"{node.private} {node.name}" for node in self.nodes)]
        files = {"hostname": f"{host.name}\n", "machine-id": f"{uuid.uuid4().hex}\n", "resolv.conf": ""}
        if self._has_domain:
            files["resolv.conf"] = f"search {dns_name}\nnameserver {self.controller.public}\n"
        if host in self.nodes:
            enabled = " ".join(f"! -name '{unit}.*'" for unit in _NODE_UNITS)
        else:
            enabled = ""
            hosts.append(f"{host.public} {host.name}.{dns_name} {host.name}")
            files["krb5.conf"] = domain.KRB5_CONF
        files["hosts"] = "\n".join(hosts) + "\n"
        script = f"""
            cd {shlex.quote(str(self._directory))}
            mkdir -m 755 {host.name} {host.name}/upper {host.name}/work {host.name}/root
            cd {host.name}
            mount -t overlay -o lowerdir={shlex.quote(str(self._image))},upperdir=upper,workdir=work none root
            rm -f root/usr/sbin/policy-rc.d
            # Other labs install the kernel's NFS server in the same image, and 60.nfs would prefer it.
            rm -f root/usr/sbin/exportfs
            find root/etc/systemd/system -path '*.wants/*' {enabled} -delete
            ln -s /dev/null root/etc/systemd/system/console-getty.service
            """
        for name, text in files.items():
            script += f"rm -f root/etc/{name}; printf %s {shlex.quote(text)} >root/etc/{name}\n"
        self.switch.shell(script)

    def _connect(self, host: Host) -> None:
        interfaces = {"eth1": host.public}
        if host in (*self.nodes, self.ceph):
            interfaces["eth0"] = host.private
        script = f"ip netns add {host.name}; ip -n {host.name} link set lo up"
        for name, address in interfaces.items():
            script += f"""
                ip link add {host.name}-{name} up master net-{name} type veth peer {name} netns {host.name}
                ip -n {host.name} address add {address}/24 broadcast + dev {name}
                ip -n {host.name} link set {name} addrgenmode none
                ip -n {host.name} link set {name} up
                """
        self.switch.shell(script)

    def boot(self, host: Host) -> None:
        """Boot a host that is off."""
        self._connect(host)
        script, init = self._guest_script(host) if host.is_guest else self._container_script(host)
        console = self._directory / host.name / "console"
        with console.open("wb") as log:
            container = subprocess.Popen(
                self.switch.argv("sh", "-ec", script), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        self._containers[host] = self._cleanup.enter_context(container)
        try:
            host.pid = _wait_for_descendant(container, init)
        except LabError as error:
            raise LabError(f"cannot boot {host.name}: {console.read_text('utf-8', 'replace')}") from error

    def _guest_script(self, host: Host) -> tuple[str, str]:
        """Return the lines of shell that boot a host, and the name of the first process in its namespaces."""
        home = self._directory / host.name
        machine = guest.Machine(
            host.name,
            self.nodes.index(host),
            self._kernel,
            f"{home}/root",
            str(home),
            f"{self._directory}/shared.disk",
            ("eth0", "eth1"),
            (),
            _BOOT_SYSTEMD,
        )
        guest.install_agent(Path(f"/proc/{self.switch.pid}/root{machine.root}"))
        enter = f"nsenter --net=/run/netns/{host.name} unshare --pid --fork --kill-child --mount-proc"
        tree = Path(guest.__file__).resolve().parents[3]
        return f"cd {shlex.quote(str(tree))}; exec {enter} timeout 0 {shlex.join(machine.argv)}", "timeout"

    def _container_script(self, host: Host) -> tuple[str, str]:
        """The same for a host that shares this machine's kernel."""
        argv = ["systemd-nspawn", "--quiet", "--register=no", "--keep-unit", "--console=pipe"]
        argv += ["--resolv-conf=off", "--link-journal=no", "--capability=CAP_NET_ADMIN,CAP_IPC_LOCK"]
        argv += ["--system-call-filter=open_by_handle_at"]  # For NFS-Ganesha.
        argv += [f"--machine={host.name}", f"--directory={self._directory}/{host.name}/root"]
        argv += [f"--network-namespace-path=/run/netns/{host.name}"]
        if host in self.nodes:
            argv += [
                f"--bind={self._directory}/cluster:/clusterfs" if self._is_shared else "--bind=/dev/fuse"
            ]
        argv += ["--as-pid2", "sleep", "infinity"] if host is self.client else ["--boot"]
        # In one cgroup, each host's systemd would wait for the others' processes when it stops a unit.
        script = f"""
            for group in {shlex.join(str(each / host.name) for each in self._cgroups)}; do
                test ! -d "$group" || find "$group" -depth -type d -delete
                mkdir -p "$group"
                echo 0 >"$group/cgroup.procs"
            done
            # A host may change the settings of its own network.
            export SYSTEMD_NSPAWN_API_VFS_WRITABLE=network
            exec {shlex.join(argv)}
            """
        return script, "sleep" if host is self.client else "systemd"

    def _create_domain(self) -> None:
        controller = self.controller
        controller.wait_for("systemctl is-active multi-user.target")
        controller.shell(
            f"""
            rm /etc/samba/smb.conf
            {domain.provision_script(controller.public, USER, PASSWORD)}
            sed -i '/dns forwarder/d' /etc/samba/smb.conf
            systemctl start samba-ad-dc
            """,
            timeout_s=_PROVISION_TIMEOUT_S,
        )
        self.client.wait_for(f"host -t srv _ldap._tcp.{domain.REALM}")
        login = f"-U Administrator%{domain.ADMIN_PASSWORD}"
        self.client.wait_for(f"smbclient -L {controller.public} {login}")
        # The LDAP server listens only when it has made its TLS keys.
        controller.wait_for(f"samba-tool user list -H ldap://{controller.public} {login}")

    def _create_cephfs(self) -> None:
        self.ceph.wait_for("systemctl is-active multi-user.target")
        self.ceph.shell(f"systemctl start ssh\n{storage.ceph_script(self.ceph.private)}")
        self.ceph.wait_for("ceph mds stat | grep up:active")

    def _allow_ssh(self) -> None:
        keys = self.on_nodes(
            """
            mkdir -p -m 700 .ssh
            ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519
            echo "* $(cat /etc/ssh/ssh_host_ed25519_key.pub)" >.ssh/known_hosts
            cat .ssh/id_ed25519.pub
            """
        )
        for node in self.nodes:
            node.shell("cat >.ssh/authorized_keys", stdin="".join(keys))


def _wait_for_descendant(process: subprocess.Popen[bytes], name: str) -> int:
    """Return the pid of the first descendant that runs this program."""

    def find() -> int:
        if process.poll() is not None:
            raise LabError(f"cannot start '{name}' in new namespaces: exit code {process.returncode}")
        with suppress(psutil.NoSuchProcess):
            for child in psutil.Process(process.pid).children(recursive=True):
                if child.name() == name:
                    return int(child.pid)
        return 0

    return wait_until(f"'{name}' runs", find, timeout_s=_TIMEOUT_S)


def _own_cgroups() -> Iterator[Path]:
    """Yield the cgroups of this process, in the hierarchies in which systemd keeps its units."""
    lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text("utf-8").splitlines())
    own = {controllers: path for _number, controllers, path in lines}
    for line in Path("/proc/self/mounts").read_text("utf-8").splitlines():
        _source, place, kind, options, *_rest = line.split()
        if kind == "cgroup2":
            yield Path(place + own[""])
        elif kind == "cgroup" and "name=systemd" in options.split(","):
            yield Path(place + own["name=systemd"])
