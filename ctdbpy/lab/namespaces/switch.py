# SPDX-License-Identifier: GPL-3.0-or-later
"""The lab's switch: process 1 of the lab. It has the two bridges, and controls each host's power and cables.

It lives in namespaces of its own, so nothing in the lab touches the machine's network or mounts. When it is
killed, the kernel ends every host with it. It serves one JSON request per connection on the lab's control
socket. If it cannot execute a request, it answers `{"error": ...}`. Nodes can use it as well, like a
PDU: `lab.power` shows their requests.
"""

from __future__ import annotations

import json
import os
import selectors
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from ctdbpy.errors import LabError
from ctdbpy.lab import power
from ctdbpy.lab.namespaces import cgroups, disks, kernel, pauses, systemd
from ctdbpy.lab.namespaces.loop_disks import DEFAULT_MEGABYTES, LoopDisk, NoLoopDevice
from ctdbpy.lab.namespaces.state_dirs import DATABASE_DIR, HostKind, Layout, StateDir
from ctdbpy.lab.namespaces.wan_emulator import WanLink, WanProfile
from ctdbpy.lab.waiting import read_to_end, wait_until

SIDES = ("private", "public")
_CABLE = {"private": "priv", "public": "pub"}
_NET = {"private": "10.77.0", "public": "10.78.0"}
#: The last byte of the first address of each kind of host. Public addresses begin at 200.
_FIRST_OCTET: dict[HostKind, int] = {"node": 1, "client": 101, "server": 151}
_NODES_MAX = 100
_CLIENTS_MAX = 50
_BOOT_TIMEOUT_S = 20.0
_COMMAND_TIMEOUT_S = 10.0
_REQUEST_BYTES_MAX = 1 << 16
_UNUSED_MAC = "02:00:00:ff:ff:ff"
_HOST_NAMESPACES = (
    kernel.CLONE_NEWNS | kernel.CLONE_NEWUTS | kernel.CLONE_NEWIPC | kernel.CLONE_NEWPID | kernel.CLONE_NEWNET
)


@dataclass(slots=True)
class LabHost:
    """A host as the switch sees it. `pid`: its process 1, or None while it has no power."""

    name: str
    number: int
    kind: HostKind
    pid: int | None = None
    pause: pauses.Pause | None = None
    #: The pause also keeps the host's kernel from answering.
    is_pause_silent: bool = False
    disk: LoopDisk | None = None
    cuts: dict[str, str] = field(default_factory=dict)
    #: (side, address) of each peer that does not get this host's packets.
    silenced: set[tuple[str, str]] = field(default_factory=set)
    #: For each side: the WAN link behind which this host is.
    wan_links: dict[str, WanLink] = field(default_factory=dict)

    @property
    def sides(self) -> tuple[str, ...]:
        return ("public",) if self.kind == "client" else SIDES

    def address(self, side: str) -> str:
        """Return the host's address, whose last byte is the same on both sides."""
        return f"{_NET[side]}.{_FIRST_OCTET[self.kind] + self.number}"

    def port(self, side: str) -> str:
        """Return the name of the cable's end at the switch."""
        return f"{self.name}-{_CABLE[side]}"

    def interface(self, side: str) -> str:
        """Return the name of the cable's end in the host."""
        return f"{_CABLE[side]}0"

    def mac(self, side: str) -> str:
        """Return the hardware address. It stays: neighbours still know the one from before a power cut."""
        return f"02:00:00:0{self.sides.index(side)}:0{list(_FIRST_OCTET).index(self.kind)}:{self.number:02x}"


def hosts_of(layout: Layout) -> dict[str, LabHost]:
    """Return the hosts of a lab by name: n0, n1 …, c0, c1 … and its servers."""
    nodes, clients = layout.nodes, layout.clients
    if not 0 <= nodes <= _NODES_MAX or not 0 <= clients <= _CLIENTS_MAX or nodes + clients == 0:
        raise LabError(
            f"cannot build a lab of {nodes} nodes and {clients} clients: "
            f"give 0 to {_NODES_MAX} nodes and 0 to {_CLIENTS_MAX} clients, and at least one host"
        )
    named = [LabHost(f"n{number}", number, "node") for number in range(nodes)]
    named += [LabHost(f"c{number}", number, "client") for number in range(clients)]
    named += [LabHost(name, number, "server") for number, name in enumerate(layout.servers)]
    return {host.name: host for host in named}


class Switch:
    """Power and cables of every host of one lab."""

    def __init__(self, state_dir: StateDir) -> None:
        self._state_dir = state_dir
        self._layout = state_dir.layout()
        self._hosts = hosts_of(self._layout)
        self._fuse_server: subprocess.Popen[bytes] | None = None
        self._is_up = True
        #: Counts the WAN links created so far, to give each bridge a unique name.
        self._wan_link_count = 0
        self._handlers: dict[str, Callable[[dict[str, str]], object]] = {
            "status": lambda _request: self.status(),
            "power-on": lambda request: self.power_on([self._host(request)]),
            "power-off": lambda request: self.power_off(self._host(request)),
            "cut": lambda request: self.cut(self._host(request), request["side"], request["manner"]),
            "silence": lambda request: self.silence(
                self._host(request), self._host({"host": request["peer"]}), request["side"]
            ),
            "unsilence": lambda request: self.unsilence(
                self._host(request),
                request["side"],
                self._host({"host": request["peer"]}) if request["peer"] else None,
            ),
            "uncut": lambda request: self.uncut(self._host(request), request["side"]),
            "isolate": lambda request: self.isolate(self._host(request), is_isolated=bool(request["on"])),
            "delay": lambda request: self.delay(
                [self._host({"host": name}) for name in request["hosts"].split()],
                request["side"],
                WanProfile(*(float(request[name]) for name in ("ms", "jitter", "loss"))),
            ),
            "freeze": lambda request: self.freeze(self._host(request), is_silent=bool(request["silent"])),
            "thaw": lambda request: self.thaw(self._host(request)),
            "limit-disk": lambda request: self.limit_disk(self._host(request), int(request["megabytes"])),
            "pause-cluster": lambda _request: self.signal_fuse_server(signal.SIGSTOP),
            "resume-cluster": lambda _request: self.signal_fuse_server(signal.SIGCONT),
            "down": lambda _request: self.down(),
        }

    def build(self) -> None:
        """Set up the bridges and the hosts' disks, and switch every host on."""
        kernel.mount("proc", "/proc", "proc")
        lines = ["link set lo up"]
        for side in SIDES:
            lines += [f"link add {side} type bridge mcast_snooping 0", f"link set {side} up"]
        _ip(lines)
        for setting in Path("/proc/sys/net/bridge").glob("bridge-nf-call-*"):
            # A real switch runs no firewall, and costs the sender no CPU time for it. Each network
            # namespace has its own setting.
            setting.write_text("0")
        addresses: dict[str, str] = {}
        for host in self._hosts.values():
            addresses[host.name] = host.address(host.sides[0])
            addresses[f"{host.name}-pub"] = host.address("public")
        for host in self._hosts.values():
            disks.prepare(self._state_dir, host.name, addresses, self._layout.root_of(host.kind))
            if host.kind == "node" and self._layout.disk != "directory":
                with suppress(NoLoopDevice):
                    self._change_disk(host, self._layout.disk, DEFAULT_MEGABYTES)
        if self._layout.booted:
            self._install_systemd()
        if self._layout.cluster == "fuse":
            self._start_fuse_server()
        self.power_on(list(self._hosts.values()))

    def _install_systemd(self) -> None:
        cgroups.create(self._state_dir.cgroup)
        for host in self._hosts.values():
            if host.kind == "node":
                addresses = {host.interface(side): f"{host.address(side)}/24" for side in host.sides}
                disk = self._state_dir.disk(host.name)
                systemd.install(disk, Path(self._layout.image), addresses, is_guest=self._has_guest(host))

    def serve(self, control: socket.socket, pdu: socket.socket) -> None:
        """Answer requests until told to go down. Requests that arrive on `pdu` are from nodes."""
        wakeup, wakeup_write = socket.socketpair()
        wakeup.setblocking(False)
        wakeup_write.setblocking(False)
        signal.set_wakeup_fd(wakeup_write.fileno(), warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda _number, _frame: None)
        with selectors.DefaultSelector() as selector:
            for listener, answer in ((control, self._handle_request), (pdu, self._handle_power_request)):
                accept = partial(self._accept, selector, answer)
                selector.register(listener, selectors.EVENT_READ, accept)
            selector.register(wakeup, selectors.EVENT_READ, lambda _wakeup: wakeup.recv(4096))
            while self._is_up:
                for key, _events in selector.select():
                    key.data(key.fileobj)
                    self._reap()

    # --- power ------------------------------------------------------------------------------------

    def power_on(self, hosts: list[LabHost]) -> None:
        """Boot hosts at the same time. Raises `LabError` with the first reason why one did not come up."""
        booting: list[tuple[LabHost, int]] = []
        for host in hosts:
            if host.pid is not None:
                raise LabError(f"cannot power on '{host.name}': it has power")
            if host.disk is not None:
                host.disk.sync()  # The lab's user may have changed its files.
            ready = self._boot(host)
            booting.append((host, ready))
        for host, _ready in booting:
            self._plug_in(host)
        for host, ready in booting:
            report = _read_report(ready)
            if report != "ok":
                raise LabError(f"cannot power on '{host.name}': {report}")

    def power_off(self, host: LabHost) -> None:
        """Power a host off: all its processes end at once, and its peers get no packet about it."""
        pid = self._pid(host)
        # Cables first: the kernel closes the sockets of a killed process properly, but a dead machine sends
        # nothing. The cables may be gone already, if an earlier attempt has failed half-way.
        _ip([f"link delete {host.port(side)}" for side in host.sides], keep_going=True)
        # Not only process 1: the others would run on until it has been scheduled.
        for other in pauses.processes(pid):
            with suppress(ProcessLookupError):
                os.kill(other, signal.SIGKILL)
        if host.pause is not None:
            host.pause.end()
        os.waitpid(pid, 0)
        self._on_power_lost(host)

    def freeze(self, host: LabHost, *, is_silent: bool) -> None:
        """Pause a host. Unless the pause is silent, its kernel still answers pings and acknowledges TCP."""
        host.pause = host.pause or pauses.Pause(self._pid(host))
        if is_silent:
            host.is_pause_silent = True
            self._set_cables(host)

    def thaw(self, host: LabHost) -> None:
        """Resume a paused host."""
        self._pid(host)
        if host.is_pause_silent:
            host.is_pause_silent = False
            self._set_cables(host)
        if host.pause is not None:
            host.pause.end()
            host.pause = None

    def limit_disk(self, host: LabHost, megabytes: int) -> None:
        """Give a host without power a disk of this size for /var/lib/ctdb, with the files of the old one."""
        if host.pid is not None:
            raise LabError(f"cannot change the disks of '{host.name}': it has power")
        self._change_disk(host, host.disk.kind if host.disk else "tmpfs", megabytes)

    def _change_disk(self, host: LabHost, kind: str, megabytes: int) -> None:
        place = self._state_dir.disk(host.name) / DATABASE_DIR[1:]
        with tempfile.TemporaryDirectory(dir=place.parent) as files:
            shutil.copytree(place, f"{files}/old", symlinks=True)
            if host.disk is not None:
                host.disk.close()
                host.disk = None
            if kind == "tmpfs":
                kernel.mount(kind, str(place), kind, kernel.MS_NOSUID | kernel.MS_NODEV, f"size={megabytes}m")
            else:
                host.disk = LoopDisk(place, kind, megabytes)
            shutil.copytree(f"{files}/old", place, symlinks=True, dirs_exist_ok=True)

    def _on_power_lost(self, host: LabHost) -> None:
        host.pid, host.pause, host.is_pause_silent = None, None, False
        if host.disk is not None:
            host.disk.lose_power()

    # --- the shared directory ---------------------------------------------------------------------

    def signal_fuse_server(self, number: signal.Signals) -> None:
        """Pause or resume the server of /cluster. While it is paused, every access on every node waits."""
        if self._fuse_server is None:
            raise LabError("cannot pause or resume '/cluster': this lab has no FUSE server for it")
        self._fuse_server.send_signal(number)

    def _start_fuse_server(self) -> None:
        """Mount the shared directory over itself. All nodes get this one mount, so its locks hold for all."""
        directory = str(self._state_dir.cluster)
        options = "attr_timeout=0,entry_timeout=0,direct_io"
        self._fuse_server = subprocess.Popen(["bindfs", "-f", "-o", options, directory, directory])
        wait_until("bindfs serves '/cluster'", lambda: os.path.ismount(directory), timeout_s=_BOOT_TIMEOUT_S)

    # --- cables -----------------------------------------------------------------------------------

    def cut(self, host: LabHost, side: str, manner: str) -> None:
        """Cut a cable. `manner` is "pulled" (the host sees no carrier) or "silent" (packets just vanish)."""
        if manner not in ("pulled", "silent"):
            raise LabError(f"cannot cut '{host.name}' in manner '{manner}': give 'pulled' or 'silent'")
        for each in self._sides(host, side):
            host.cuts[each] = manner
        if host.pid is not None:
            self._set_cables(host)

    def silence(self, host: LabHost, peer: LabHost, side: str) -> None:
        """Drop a host's packets to one peer. The reverse direction and other peers are not affected."""
        for each in self._sides(host, side):
            if each in peer.sides:
                host.silenced.add((each, peer.address(each)))
        if host.pid is not None:
            self._set_neighbours(host)

    def uncut(self, host: LabHost, side: str) -> None:
        """Undo `cut`."""
        for each in self._sides(host, side):
            host.cuts.pop(each, None)
        if host.pid is not None:
            self._set_cables(host)

    def unsilence(self, host: LabHost, side: str, peer: LabHost | None) -> None:
        """Undo `silence` for one peer, or for all."""
        ended = {
            (each, address)
            for each, address in host.silenced
            if each in self._sides(host, side) and (peer is None or address == peer.address(each))
        }
        host.silenced -= ended
        if host.pid is not None and self._has_guest(host):
            self._set_neighbours(host)
        elif host.pid is not None and ended:
            # When these entries are gone, the host asks for the true hardware addresses again.
            lines = [f"neigh del {address} dev {host.interface(each)}" for each, address in ended]
            _ip(lines, into=host.pid, keep_going=True)

    def isolate(self, host: LabHost, *, is_isolated: bool) -> None:
        """Set port isolation for a host's public port, until that is cut silently or loses power."""
        _ip([f"link set {host.port('public')} type bridge_slave isolated {'on' if is_isolated else 'off'}"])

    def delay(self, hosts: list[LabHost], side: str, profile: WanProfile) -> None:
        """Put these hosts together behind one WAN link."""
        names = {host.name for host in hosts}
        for each in {each for host in hosts for each in self._sides(host, side)}:
            link = hosts[0].wan_links.get(each)
            if link is not None and link.hosts == names and not profile.is_local:
                link.set(profile)
                continue
            old_links = {host.wan_links.pop(each) for host in hosts if each in host.wan_links}
            if not profile.is_local:
                self._wan_link_count += 1
                link = WanLink(f"line{self._wan_link_count}", each, profile, _ip)
                link.hosts = names
                for host in hosts:
                    host.wan_links[each] = link
            for host in hosts:
                if host.pid is not None:
                    self._set_cables(host)
            for old in old_links:
                old.hosts -= names
                if not old.hosts:
                    old.close()

    def _set_neighbours(self, host: LabHost) -> None:
        """Send packets for silenced peers to an unused MAC address. ARP replies still arrive."""
        if self._has_guest(host):
            self._filter_guest(host)
            return
        lines = [
            f"neigh replace {address} lladdr {_UNUSED_MAC} dev {host.interface(side)} nud permanent"
            for side, address in host.silenced
        ]
        if lines:
            _ip(lines, into=host.pid)

    def _has_guest(self, host: LabHost) -> bool:
        return host.kind == "node" and bool(self._layout.kernel)

    def _filter_guest(self, host: LabHost) -> None:
        """The switch cannot wait for a guest's kernel, so the bridge in front of it drops the packets."""
        lines = ["flush ruleset", "add table bridge lab"]
        lines += ["add chain bridge lab out { type filter hook forward priority 0; }"]
        lines += [
            f"add rule bridge lab out ether daddr {peer.mac(side)} ether type ip drop"
            for peer in self._hosts.values()
            for side in peer.sides
            if (side, peer.address(side)) in host.silenced
        ]
        _run_lines(["nft", "-f", "-"], lines, host.pid, keep_going=False)

    def _sides(self, host: LabHost, side: str) -> tuple[str, ...]:
        if side == "all":
            return host.sides
        if side not in host.sides:
            raise LabError(
                f"cannot cut '{host.name}' on side '{side}': give one of {', '.join(host.sides)}, all"
            )
        return (side,)

    def _set_cables(self, host: LabHost) -> None:
        lines = []
        for side in host.sides:
            manner = host.cuts.get(side, "silent" if host.is_pause_silent else None)
            bridge = host.wan_links[side].name if side in host.wan_links else side
            lines.append(
                f"link set {host.port(side)} {'nomaster' if manner == 'silent' else f'master {bridge}'}"
            )
            lines.append(f"link set {host.port(side)} {'down' if manner == 'pulled' else 'up'}")
        _ip(lines)

    # --- requests ---------------------------------------------------------------------------------

    def status(self) -> list[dict[str, object]]:
        """Return a row for each host."""
        return [
            {
                "name": host.name,
                "power": "off" if host.pid is None else "frozen" if host.pause else "on",
                "addresses": {side: host.address(side) for side in host.sides},
                "cuts": dict(host.cuts),
                "silenced": sorted(host.silenced),
                "distances": {side: str(link.profile) for side, link in host.wan_links.items()},
                "processes": 0 if host.pid is None else len(pauses.processes(host.pid)),
                "disk": host.disk.kind if host.disk else "directory",
            }
            for host in self._hosts.values()
        ]

    def down(self) -> None:
        """Stop the lab. The kernel kills every host when this process has exited."""
        self._is_up = False

    def _accept(
        self, selector: selectors.BaseSelector, answer: Callable[[bytes], bytes], listener: socket.socket
    ) -> None:
        caller, _address = listener.accept()
        caller.settimeout(_COMMAND_TIMEOUT_S)
        # Do not wait for the request here: the host may be paused, or lose its power, before it has sent one.
        selector.register(caller, selectors.EVENT_READ, partial(self._on_readable, selector, answer))

    @staticmethod
    def _on_readable(
        selector: selectors.BaseSelector, answer: Callable[[bytes], bytes], caller: socket.socket
    ) -> None:
        selector.unregister(caller)
        with caller:
            try:
                message = caller.recv(_REQUEST_BYTES_MAX)
                if message:
                    caller.send(answer(message))
            except OSError:
                pass  # The caller did not wait. Its request has been executed anyway.

    def _handle_request(self, message: bytes) -> bytes:
        try:
            request = json.loads(message)
            action = self._handlers.get(request["action"])
            if action is None:
                raise LabError(
                    f"cannot do '{request['action']}': the switch knows {', '.join(self._handlers)}"
                )
            answer: dict[str, object] = {"result": action(request)}
        except (LabError, OSError) as error:
            answer = {"error": str(error)}
        return json.dumps(answer).encode()

    def _handle_power_request(self, message: bytes) -> bytes:
        """Answer a node's request, like "off 10.77.0.2", with the host's new state or with the error."""
        action, _blank, address = message.decode(errors="replace").partition(" ")
        nodes = {each.address("private"): each for each in self._hosts.values() if each.kind == "node"}
        host = nodes.get(address)
        if host is None:
            return f"no node has the private address '{address}'".encode()
        try:
            if action == "off" and host.pid is not None:
                self.power_off(host)
            elif action == "on" and host.pid is None:
                self.power_on([host])
        except (LabError, OSError) as error:
            return str(error).encode()[: power.MESSAGE_BYTES_MAX]
        return b"off" if host.pid is None else b"on"

    def _reap(self) -> None:
        for host in self._hosts.values():
            if host.pid is not None and os.waitpid(host.pid, os.WNOHANG) != (0, 0):
                # Another program has killed its process 1. What is left of its cables would prevent a boot.
                self._on_power_lost(host)
                _ip([f"link delete {host.port(side)}" for side in host.sides], keep_going=True)

    def _host(self, request: dict[str, str]) -> LabHost:
        host = self._hosts.get(request["host"])
        if host is None:
            raise LabError(f"cannot find host '{request['host']}': the lab has {', '.join(self._hosts)}")
        return host

    def _pid(self, host: LabHost) -> int:
        if host.pid is None:
            raise LabError(f"cannot reach '{host.name}': it has no power")
        return host.pid

    def _boot(self, host: LabHost) -> int:
        """Start the host's process 1 in namespaces of its own. Returns the pipe on which it reports."""
        console = self._state_dir.console(host.name)
        console.unlink(missing_ok=True)
        ready_read, ready_write = os.pipe()
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
                listener.bind(str(console))
                listener.listen(64)
                argv = [
                    sys.executable,
                    "-m",
                    "ctdbpy.lab.namespaces.host_init",
                    self._state_dir.name,
                    str(self._state_dir.root),
                    host.name,
                    str(listener.fileno()),
                    str(ready_write),
                    host.kind,
                ]
                host.pid = _spawn_in_namespaces(argv, (listener.fileno(), ready_write))
        finally:
            os.close(ready_write)
        live_root = self._state_dir.live_root(host.name)
        live_root.unlink(missing_ok=True)
        live_root.symlink_to(self._state_dir.inside / f"proc/{host.pid}/root")
        return ready_read

    def _plug_in(self, host: LabHost) -> None:
        pid = self._pid(host)
        outside = []
        inside = ["link set lo up"]
        for side in host.sides:
            far_end = f"name {host.interface(side)} address {host.mac(side)} netns {pid}"
            outside.append(f"link add {host.port(side)} type veth peer {far_end}")
            inside.append(
                f"addr replace {host.address(side)}/24 broadcast + dev {host.interface(side)} nodad"
            )
            inside.append(f"link set {host.interface(side)} up")
        _ip(outside)
        self._set_cables(host)
        _ip(inside, into=pid)
        self._set_neighbours(host)


def main(state_dir: StateDir, ready: int) -> None:
    """Build the lab and serve it, as its process 1. `ready` gets "ok" or the error."""
    kernel.unshare(kernel.CLONE_NEWNS | kernel.CLONE_NEWNET | kernel.CLONE_NEWUTS | kernel.CLONE_NEWIPC)
    kernel.make_mounts_private()
    with (
        socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as control,
        socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as pdu,
    ):
        try:
            switch = Switch(state_dir)
            for listener, path in (
                (control, state_dir.control),
                (pdu, state_dir.power / os.path.basename(power.SOCKET)),
            ):
                listener.bind(str(path))
                path.chmod(0o600)
                listener.listen(16)
            switch.build()
        except (LabError, OSError) as error:
            os.write(ready, str(error).encode())
            raise
        os.write(ready, b"ok")
        os.close(ready)
        switch.serve(control, pdu)


def _spawn_in_namespaces(argv: list[str], pass_fds: tuple[int, ...]) -> int:
    """Run `argv` as process 1 of new namespaces. Returns its pid; it becomes a child of this process.

    A process may leave its pid namespace only once, so a short-lived child does it for each host.
    """
    report_read, report_write = os.pipe()
    middle = os.fork()
    if middle == 0:
        try:
            kernel.unshare(_HOST_NAMESPACES)
            pid = os.fork()
            if pid == 0:
                for descriptor in pass_fds:
                    os.set_inheritable(descriptor, True)
                signal.set_wakeup_fd(-1)
                os.execv(argv[0], argv)
            os.write(report_write, str(pid).encode())
        except BaseException as error:
            os.write(report_write, f"!{error}".encode())
        finally:
            os._exit(0)
    os.close(report_write)
    os.waitpid(middle, 0)
    report = _read_report(report_read)
    if not report.isdigit():
        raise LabError(f"cannot start process 1 of a host: {report.lstrip('!') or 'it ended at once'}")
    return int(report)


def _read_report(descriptor: int) -> str:
    """Read the report of a starting process until that closes its end."""
    report = read_to_end(descriptor, timeout_s=_BOOT_TIMEOUT_S)
    return f"no report within {_BOOT_TIMEOUT_S:g} s" if report is None else report


def _ip(lines: list[str], *, into: int | None = None, keep_going: bool = False) -> None:
    """Run ip(8) commands in the switch's network, or in that of process `into`."""
    _run_lines(["ip", *(["-force"] if keep_going else []), "-batch", "-"], lines, into, keep_going=keep_going)


def _run_lines(argv: list[str], lines: list[str], into: int | None, *, keep_going: bool) -> None:
    what = f"cannot run {argv[0]} commands {lines}"
    enter = [] if into is None else ["nsenter", f"--net=/proc/{into}/ns/net"]
    try:
        done = subprocess.run(
            [*enter, *argv],
            input="\n".join(lines) + "\n",
            capture_output=True,
            text=True,
            timeout=_COMMAND_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise LabError(f"{what}: no end within {error.timeout:g} s") from None
    if done.returncode != 0 and not keep_going:
        raise LabError(f"{what}: {done.stderr.strip() or done.stdout.strip()}")
