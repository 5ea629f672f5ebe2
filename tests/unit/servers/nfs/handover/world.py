# SPDX-License-Identifier: GPL-3.0-or-later
"""Hand-overs on virtual time: the real machines and records, with models of servers, storage and clients.

The models have the habits that make a hand-over hard. A grace period ends unless it is renewed, the file
system keeps a dead server's locks until it is evicted, and a client reclaims each lock only once.
`World.check` is the rival: it fails whenever some server could grant a lock that its holder still counts on.
"""

from __future__ import annotations

import heapq
import itertools
import random
from dataclasses import dataclass, field

from ctdbpy.servers.nfs.client_names import owner_of
from ctdbpy.servers.nfs.handover import database
from ctdbpy.servers.nfs.handover.core import effects, inputs
from ctdbpy.servers.nfs.handover.core.machine import Handover
from ctdbpy.servers.nfs.handover.core.model import LOCK_NODE, Reclaims, Traits

A, B, C = ADDRESSES = ("192.0.2.1", "192.0.2.2", "192.0.2.3")
SHIPPED = Traits(is_forwarding=True, grace_s=5)


class LostLock(AssertionError):
    pass


@dataclass(eq=False)
class Server:
    name: str
    grace_until_s: float
    may_reclaim: set = field(default_factory=set)
    listed: set = field(default_factory=set)
    sessions: set = field(default_factory=set)
    heard_s: dict = field(default_factory=dict)
    callers: set = field(default_factory=set)
    unmounted: dict = field(default_factory=dict)
    reclaims: int = 0
    has_own_unmounts: bool = False


@dataclass(eq=False)
class Client:
    """It opens its files and takes its locks, one a call.

    granted: the server of each, as the file system knows it. The numbers of open files are negative.
    is_linux: other clients open their files with deny modes. has_session: false for NFSv4.0.
    """

    world: World
    host: str
    address: str
    version: int = 4
    locks: int = 1
    opens: int = 0
    is_linux: bool = True
    has_session: bool = True
    interval_s: float = 0.5
    is_cut_off: bool = False

    def __post_init__(self):
        self.owner = f"{'Linux NFSv4.2' if self.is_linux else 'other'} {self.host}"
        self.name = f"{self.host}-({len(self.owner)}:{self.owner})"
        self.granted, self.to_reclaim, self.state, self.server = {}, [], 0, None
        self.world.later(0, self._call)

    @property
    def wanted(self):
        return range(-self.opens, self.locks)

    @property
    def exclusive(self):
        """The server of each lock or deny mode."""
        return [server for number, server in self.granted.items() if number >= 0 or not self.is_linux]

    def on_notice(self, state):
        if state != self.state:
            self.state, self.to_reclaim = state, list(self.granted)
            self._try()

    def unmount(self):
        server = self.world.reach(self.address, 4).server
        if self in server.sessions:
            server.listed.discard(self.name)
            server.has_own_unmounts = True
        server.sessions.discard(self)
        server.heard_s.pop(self, None)
        server.unmounted.setdefault(self.address, set()).add(self.host)
        self.world.clients.remove(self)

    def _call(self):
        if self in self.world.clients:
            is_done = self._try() and not self.to_reclaim and len(self.granted) == len(self.wanted)
            self.world.later(self.interval_s if is_done else 0.5, self._call)

    def _try(self):
        world = self.world
        if self.is_cut_off or not (node := world.reach(self.address, self.version)):
            return False
        server, in_grace = node.server, world.now_s < node.server.grace_until_s
        if self.version == 3:
            server.callers.add(self.host)
        else:
            server.heard_s[self] = world.now_s
            if self in server.sessions and self.server is not server:
                raise LostLock(f"node {node.pnn} still has the state of an earlier visit of {self.name}")
            if self not in server.sessions:
                self.server = server
                server.sessions.add(self)
                server.listed.add(self.name)
                self.to_reclaim = list(self.granted)
                node.post(inputs.ClientsChanged())
        if self.to_reclaim:
            lock = self.to_reclaim.pop()
            if not in_grace or (self.version == 4 and self.name not in server.may_reclaim):
                raise LostLock(f"node {node.pnn} has no grace period for {self.name}")
            if lock >= 0 and self.granted[lock] not in (None, server):
                raise LostLock(f"the file system still has the lock of {self.name}")
            server.reclaims += 1
        elif len(self.granted) < len(self.wanted) and not in_grace:
            lock = self.wanted[len(self.granted)]
        else:
            return True
        self.granted[lock] = server
        return True

    def drop(self, server):
        self.granted = {lock: None if each is server else each for lock, each in self.granted.items()}
        server.sessions.discard(self)


class Node:
    def __init__(self, world, pnn):
        self.world, self.pnn = world, pnn
        self.machine = self.server = self.route = None
        self.addresses, self.answered, self.sentinel_roles = set(), set(), frozenset()
        self.blocked, self.dbus_hangs_until_s = effects.BlockPorts(), 0.0
        self.stalls_until_s = self.grace_s = 0.0
        self.has_nftables = True

    def start_agent(self):
        world = self.world
        self.machine = Handover(self.pnn, world.now_s, next(world.numbers) << 20)
        self.sentinel_roles = frozenset()
        self.show_cluster()
        self.set_server(self.server)
        self.read()

    def start_server(self):
        self.request("start")
        self.world.evict(self)  # A new NFS-Ganesha ends the session of the last one.
        # Its own grace period may be over before it listens.
        self.set_server(Server(str(next(self.world.numbers)), grace_until_s=0))
        self.world.servers[self.server] = self

    def set_server(self, server):
        self.server = server
        self.post(inputs.ServerChanged(server.name if server else "", self.world.traits))

    def show_cluster(self):
        if self.pnn in self.world.health:
            world = self.world
            addresses = frozenset(self.addresses), frozenset(world.may_take.get(self.pnn, world.configured))
            sites = world.remote, world.left_out, frozenset(world.routed.get(self.pnn, ()))
            self.post(inputs.ClusterChanged(dict(world.health), *addresses, world.is_recovering, *sites))

    def read(self):
        if self.world.health.get(self.pnn, "inactive") != "inactive":
            self.post(inputs.RecordsRead(self.world.records))

    def request(self, action, address=""):
        number, until_s = next(self.world.numbers), self.world.now_s + 8
        self.post(inputs.Requested(number, action, address))
        while number not in self.answered and self.world.now_s < until_s:
            self.world.run(0.05)

    def tick(self):
        held, status = self.world.sentinels, {}
        for role in [role for role, server in held.items() if server is self.server]:
            if role not in dict(self.sentinel_roles):
                del held[role]
        for key in self.sentinel_roles if self.server else ():
            status[key] = "held" if held.setdefault(key[0], self.server) is self.server else "waiting"
        if self.machine and status != self.machine.roles.sentinels:
            self.post(inputs.SentinelsTried(status))
        elif self.machine and self.world.now_s >= self.machine.deadline_s:
            self.post(inputs.Woken())

    def post(self, event):
        world, machine = self.world, self.machine
        if machine is None:
            return
        found = machine.step(world.now_s, event)
        machine.validate()
        for effect in found:
            match effect:
                case effects.Log():
                    world.log.append(f"{world.now_s:.2f} node {self.pnn}: {effect.text}")
                case effects.Broadcast():
                    for peer in world.connected if machine.state.has_daemon else ():
                        if peer is not self:
                            world.later(0.01, peer.post, inputs.ReportReceived(self.pnn, effect.report))
                case effects.Answer():
                    self.answered.add(effect.request_id)
                case effects.HoldSentinels():
                    self.sentinel_roles = effect.roles
                case effects.Exit():
                    self.machine = None
                case effects.Acknowledge():
                    pass
                case job:
                    is_slow = isinstance(job, effects.Release | effects.Evict)
                    world.later(world.dice.uniform(0.01, 3 if is_slow else 0.2), self._finish, machine, job)

    def _finish(self, machine, job):
        if machine is self.machine:
            self.post(inputs.Finished(job, self._carry_out(job) or ""))

    def _carry_out(self, job):
        world, server = self.world, self.server
        match job:
            case effects.BlockPorts() if not self.has_nftables:
                return "no nftables"
            case effects.BlockPorts():
                self.blocked = job
            case effects.RouteLocks():
                self.route = job.lock_node
            case effects.CheckStorage():
                self.post(inputs.StorageChecked(job.server, world.now_s < self.stalls_until_s))
            case effects.Evict():
                world.evict(self)
            case effects.Commit():
                if world.health.get(self.pnn, "inactive") == "inactive" or world.is_disk_full:
                    return "cannot commit"
                world.values |= database.changes(
                    world.values, job, 0, is_forwarding=world.traits.is_forwarding
                )
                self.read()
                for peer in world.connected:
                    world.later(0.1, peer.read)
            case effects.Notify():
                told = [c for c in world.clients if c.host in job.hosts and c.address == job.address]
                if job.address not in self.addresses or any(client.is_cut_off for client in told):
                    return "no answer"
                for client in told:
                    client.on_notice(job.epoch or next(world.numbers))
            case _ if server is None:
                return "no server"
            case effects.Observe():
                self.post(self._observe(job, server))
            case _ if world.now_s < self.dbus_hangs_until_s:
                return "no reply"
            case effects.Release():
                self._release(job, server)
            case effects.RenewGrace():
                server.grace_until_s = world.now_s + world.traits.grace_s
            case effects.BeginGrace() | effects.Admit():
                for client in world.clients:
                    if client.address in getattr(job, "leftovers", ()):
                        client.drop(server)
                if world.now_s >= server.grace_until_s:
                    server.may_reclaim.clear()
                server.may_reclaim |= job.clients
                server.listed -= getattr(job, "awaited", set())
                self._begin_grace(server)
        return None

    def _begin_grace(self, server):
        server.grace_until_s = self.world.now_s + self.world.traits.grace_s
        for client in () if self.world.traits.has_online_grace else self.world.clients:
            client.drop(server)

    def _release(self, job, server):
        if job.server != server.name:
            return
        owners = [owner_of(name) for names in job.v4.values() for name in names]
        for client in self.world.clients:
            if self.world.traits.releases_by_address:
                is_hit = client.address in job.v4 and (
                    client.version == 4 or not self.world.traits.is_forwarding
                )
            else:
                is_hit = client.version == 4 and any(owner in client.owner for owner in owners)
            if is_hit or (client.version == 3 and client.host in job.v3):
                client.drop(server)
        server.listed -= job.unlisted
        if job.v4 or not self.world.traits.has_online_grace:
            self._begin_grace(server)

    def _observe(self, job, server):
        idle_s = {}
        for client, at_s in server.heard_s.items():
            if client.address in self.addresses:
                idle_s.setdefault(client.address, {})[client.host] = self.world.now_s - at_s
        holders = [client for client in self.world.clients if server in client.granted.values()]
        callers, server.callers = frozenset(server.callers), set()
        unmounted, server.unmounted = server.unmounted, {}
        is_unfinished = any(client.to_reclaim and client.has_session for client in server.sessions)
        is_complete = not is_unfinished and all(client.has_session for client in server.sessions)
        holdings = {client.host: "nothing" for client in server.sessions}
        holdings |= {client.host: "opens" for client in holders if client.version == 4}
        for client in holders:
            if client.version == 4 and any(client.granted.get(n) is server for n in range(client.locks)):
                holdings[client.host] = "locks"
        return inputs.ClientsObserved(
            job.number,
            frozenset(server.listed),
            idle_s,
            frozenset(client.host for client in holders if client.version == 3),
            Reclaims(server.reclaims, is_unfinished, callers, is_complete, server.has_own_unmounts),
            holdings if job.with_holdings and self.world.has_counters else {},
            unmounted,
        )


class World:
    """Three nodes with an address each. The methods for faults return when the cluster has reacted."""

    def __init__(self, seed=0, traits=SHIPPED):
        self.dice, self.traits, self.numbers = random.Random(seed), traits, itertools.count(1)
        self.now_s, self.grace_s, self.is_disk_full = 0.0, 0.0, False
        self.has_counters = True
        self.values, self.health, self.sentinels, self.servers = {}, {}, {}, {}
        self.clients, self.log, self._timers = [], [], []
        self.configured, self.is_recovering = frozenset(ADDRESSES), False
        self.may_take, self.remote, self.left_out = {}, frozenset(), frozenset()
        self.routed = {}
        self.nodes = [Node(self, pnn) for pnn in range(3)]
        self._tick()
        for node, address in zip(self.nodes, ADDRESSES, strict=True):
            self.boot(node)
            self.move(address, node)

    @property
    def records(self):
        return database.decode(self.values, is_forwarding=self.traits.is_forwarding)

    @property
    def connected(self):
        return [node for node in self.nodes if node.pnn in self.health]

    @property
    def healthy(self):
        return [node for node in self.nodes if self.health.get(node.pnn) == "healthy"]

    def holder(self, address):
        return next((node for node in self.nodes if address in node.addresses), None)

    def reach(self, address, version):
        """The node whose server gets a lock request to this address, or None."""
        node = self.holder(address)
        if node and version == 3 and self.traits.is_forwarding:
            target = node.route
            node = self.nodes[target] if target is not None and self.nodes[target].route == target else None
        if not (node and node.server):
            return None
        blocked = node.blocked
        is_blocked = address in blocked.nfs if version == 4 else blocked.all_locks or address in blocked.locks
        return None if is_blocked else node

    def client(self, address, version=4, host=None, **habits):
        self.clients.append(
            Client(self, host or f"198.51.100.{len(self.clients) * 5 + 1}", address, version, **habits)
        )
        return self.clients[-1]

    # -- time --------------------------------------------------------------------------------

    def later(self, delay_s, action, *arguments):
        heapq.heappush(self._timers, (self.now_s + delay_s, next(self.numbers), action, arguments))

    def run(self, duration_s):
        until_s = self.now_s + duration_s
        try:
            while self._timers[0][0] <= until_s:
                self.now_s, _, action, arguments = heapq.heappop(self._timers)
                action(*arguments)
                self.check()
        except AssertionError as error:
            error.add_note("\n".join([*self.log[-40:], f"{self.now_s:.2f} the end"]))
            raise
        self.now_s = until_s

    def settle(self, timeout_s=150):
        """Run until all have their locks and new ones are granted. Returns how long they were not."""
        until_s = self.now_s + timeout_s
        self.run(2)
        while not self._is_settled():
            assert self.now_s < until_s, "\n".join(["the cluster does not settle:", *self.log[-40:]])
            self.run(0.5)
        self.run(2)
        waited_s, self.grace_s = self.grace_s, 0.0
        return waited_s

    def grace_of_move(self, address, target):
        """Move an address of a settled cluster. Returns how long each node is in a grace period for that."""
        self.settle()
        for node in self.nodes:
            node.grace_s = 0.0
        self.move(address, self.nodes[target])
        self.settle()
        return [node.grace_s for node in self.nodes]

    def check(self):
        # The kernel's server protects only the locks of a lock node.
        versions = (3, 4) if self.traits.has_online_grace else (3,) * self.traits.is_forwarding
        for client in self.clients:
            if None in client.exclusive:
                for address, version in itertools.product(ADDRESSES, versions):
                    if self._grants(address, version):
                        raise LostLock(
                            f"a rival at {address} gets the lock of {client.name} by NFSv{version}"
                        )

    def _grants(self, address, version):
        node = self.reach(address, version)
        return node is not None and self.now_s >= node.server.grace_until_s

    def _is_settled(self):
        return all(
            self._grants(a, version) for a in ADDRESSES if self.holder(a) for version in (3, 4)
        ) and all(
            list(client.granted.values())
            == [self.reach(client.address, client.version).server] * len(client.wanted)
            for client in self.clients
        )

    def _tick(self):
        self.later(0.25, self._tick)
        in_grace = [each for each in self.nodes if each.server and self.now_s < each.server.grace_until_s]
        self.grace_s += 0.25 * bool(in_grace)
        for node in in_grace:
            node.grace_s += 0.25
        for node in self.nodes:
            node.tick()

    # -- what daemons and file system do -----------------------------------------------------

    def set_health(self, node, health):
        self.health = {pnn: each for pnn, each in (self.health | {node.pnn: health}).items() if each}
        node.show_cluster()
        for each in self.connected:
            self.later(self.dice.uniform(0, 0.5), each.show_cluster)

    def evict(self, node):
        for server in [
            each for each, owner in self.servers.items() if owner is node and each is not node.server
        ]:
            del self.servers[server]
            self.sentinels = {role: each for role, each in self.sentinels.items() if each is not server}
            for client in self.clients:
                client.drop(server)

    def move(self, address, target):
        """As `ip move`, which announces nothing."""
        self.log.append(f"{self.now_s:.2f} {address} moves to node {target and target.pnn}")
        if source := self.holder(address):
            source.request("release", address)
            source.addresses.remove(address)
            source.show_cluster()
        if target:
            target.request("take", address)
            target.addresses.add(address)
            target.show_cluster()

    def take_over(self):
        for address in ADDRESSES:
            if not self.holder(address):
                self.move(address, self.dice.choice(self.healthy))

    def boot(self, node):
        if node.pnn not in self.health:
            while node.machine:
                self.run(0.25)
            self.set_health(node, "unhealthy")
            node.route = None
            node.start_agent()
            self.stop_server(node)
            node.start_server()
        self.set_health(node, "healthy")
        self.later(0.2, node.read)

    def stop_server(self, node):
        node.request("stop")
        node.set_server(None)
        if self.dice.random() < 0.5:  # Otherwise it hangs in its exit, and is killed.
            self.evict(node)

    def power_off(self, node):
        node.machine = node.server = None
        node.addresses.clear()

    # -- faults ------------------------------------------------------------------------------

    def lose_power(self, node, evicted_after_s=1.0):
        self.power_off(node)
        self.run(self.dice.choice([0.5, 11.5]))  # With and without a fence device.
        self.set_health(node, None)
        for each in self.healthy:
            each.show_cluster()
            each.request("evict")
        self.later(evicted_after_s, self.evict, node)
        self.take_over()

    def ban(self, node):
        node.addresses.clear()
        self.set_health(node, "inactive")
        self.take_over()

    def drain(self, node):
        self.set_health(node, "unhealthy")
        for address in sorted(node.addresses):
            self.move(address, self.dice.choice(self.healthy))

    def stop_daemon(self, node):
        node.addresses.clear()
        self.set_health(node, "unhealthy")
        if self.dice.random() < 0.5:
            self.take_over()
        self.stop_server(node)
        node.request("stopped")
        self.kill_daemon(node)

    def kill_daemon(self, node):
        node.addresses.clear()
        self.set_health(node, None)
        node.post(inputs.DaemonEnded())
        self.take_over()

    def kill_server(self, node):
        node.set_server(None)
        node.start_server()

    def kill_agent(self, node):
        node.start_agent()

    def move_one(self, node):
        self.move(self.dice.choice(ADDRESSES), node)

    def blackout(self, _node):
        self.health = {}
        for node in self.nodes:
            self.power_off(node)
        for node in self.dice.sample(self.nodes, 3):
            self.boot(node)
            self.take_over()
            self.run(self.dice.uniform(0, 10))

    @property
    def lock_node(self):
        return self.nodes[self.records.of(LOCK_NODE).pnn]
