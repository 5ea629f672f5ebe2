# SPDX-License-Identifier: GPL-3.0-or-later
"""A cluster with SMB clients. Its run is a series of episodes, each from a sound cluster to a sound one.

An episode begins with planned moves, so that nodes keep clients. A *calm* one goes on with one fault or
command, and it is known which sessions that may cost. In a *storm*, faults and commands overlap.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import count
from random import Random
from typing import Any, Final

from ctdbpy.sim.cluster import CONVERGE_TIMEOUT_S, SimCluster
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.smb import checkers
from ctdbpy.sim.smb.administrator import Administrator
from ctdbpy.sim.smb.clients import Mount
from ctdbpy.sim.smb.hosts import SmbHost
from ctdbpy.sim.smb.network import PublicNetwork, Socket
from ctdbpy.sim.smb.servers import Samba, Smbd
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.controls import Control
from ctdbpy.wire.nodes import BanState
from ctdbpy.wire.profiles import FORWARDED_CLIENTS

#: Faults of one node, which cost only its own sessions. Most are those of `FaultInjector`.
NODE_FAULTS: Final = (
    *("power", "crash", "restart", "shutdown", "long_pause", "stall", "isolate", "stop", "service_fails"),
    *("carrier", "ban"),
)
#: Faults that cost no session, unless a recovery leaves a node out.
HARMLESS_FAULTS: Final = (
    *("reset", "recover", "shared_fault", "new_leader", "all_carriers", "all_pause", "switch"),
)
#: Commands that cut clients off, each those of one node or one address, and one that does not.
COMMANDS: Final = ("deadline", "disable", "moveip", "delete", "move")
#: Only in storms.
STORM_FAULTS: Final = (
    *("cut", "cut_one_way", "partition", "pause", "slow", "guard_dies", "crash_leader_in_recovery"),
    *("move", "move", "move", "drain", "drain", "enable", "revive", "revive"),
)
#: The shares of episodes that are storms, and of runs with each kind of set-up.
STORM_SHARE: Final = 0.4
FILTER_SHARE: Final = 0.12
OLDER_NODE_SHARE: Final = 0.08
#: The share of runs at whose end the clients stay connected. Then it takes up to IDLE_S until none is kept.
IDLE_END_SHARE: Final = 0.03
IDLE_S: Final = 120.0
CLIENTS: Final = 5
VALIDATION_STRIDE: Final = 7


class SmbCluster(SimCluster):
    """`only` names faults and commands of this module. The episodes are then calm, unless it has `storm`."""

    def __init__(self, seed: int, **options: Any) -> None:
        super().__init__(seed, **options)
        self._random = Random(f"episodes of {seed}")
        self.public = PublicNetwork(self.world)
        self.samba = Samba(self.world)
        self.administrator = Administrator(self)
        self.hosts = [self._make_host(node) for node in self.nodes]
        self.addresses = [each.address for each in self._public]
        self.mounts: list[Mount] = []
        self.scene = checkers.Scene(
            self.hosts,
            self.mounts,
            self.samba,
            self.services,
            self._tunables.pause_tolerance,
            self.network.reaches,
        )
        self.losses = checkers.NoNeedlessLoss(self.history, self.scene)
        self._sick = checkers.SickBackendLosesClients(self.history, self.scene)
        self._leftovers = checkers.NothingStaysKept(self.history, self.scene)
        self.smb_checkers: tuple[checkers.SmbChecker, ...] = (
            checkers.OneNodePerClient(self.history, self.scene),
            checkers.NoStaleSmbLocks(self.history, self.scene),
            checkers.ServedUnderLease(self.history, self.scene),
            checkers.ClientsWorkAgain(self.history, self.scene),
            checkers.ForwardedAreListed(self.history, self.scene),
            self.losses,
            self._sick,
            self._leftovers,
        )
        self.checkers += self.smb_checkers
        self.public.on_forwarded = partial(self._tell, "on_forwarded")
        self.public.on_refused = partial(self._tell, "on_refused")
        self.samba.on_exit = partial(self._tell, "on_session_ended")
        #: Planned moves may cut clients off, as they did without connection draining.
        self._may_fall_back = False
        #: The answers that clients have got from a backend.
        self.forwarded_answers = 0
        self._ports = count(1024)

    @property
    def changes(self) -> int:
        return self.forwarded_answers

    # -- the set-up ---------------------------------------------------------------------------------

    def _make_host(self, node: SimNode) -> SmbHost:
        host = node.host = SmbHost(self.public, node)
        node.tunables = node.tunables.replaced("TickleUpdateInterval", 2)
        node.run_action = partial(self.samba.run_action, host)
        node.validation_stride = VALIDATION_STRIDE
        node.on_kill = self.samba.kill
        # `NoHealthyClientCutOff` knows no administrator who moves addresses.
        node.on_removal = lambda _node, _address: None
        return host

    def _draw_set_up(self) -> None:
        random, kind = self._random, self._random.random()
        failback = random.choice((0, 0, 1, 2))
        self.world.log(f"NoIPFailback is {failback}")
        for node in self.nodes:
            node.tunables = node.tunables.replaced("NoIPFailback", failback)
        if kind < FILTER_SHARE:
            self.filter_sources(random.choice((self.hosts, [random.choice(self.hosts)])))
        elif kind < FILTER_SHARE + OLDER_NODE_SHARE:
            self.make_older(random.choice(self.nodes))

    def filter_sources(self, hosts: list[SmbHost]) -> None:
        self.world.log(f"the ports of nodes {[each.pnn for each in hosts]} filter source addresses")
        self._may_fall_back = True
        for each in hosts:
            each.filters_sources = True

    def make_older(self, node: SimNode) -> None:
        """From its next start, the node neither keeps nor forwards clients."""
        self.world.log(f"n{node.pnn} runs an older release")
        self._may_fall_back = True
        node.withheld_features = frozenset({FORWARDED_CLIENTS})
        node.tunables = node.tunables.replaced("ConnectionDraining", 0)

    def add_mount(self, client: str, address: str) -> Mount:
        mount = Mount(self.public, self.samba, client, address, self._ports)
        mount.on_connected = partial(self._tell, "on_connected")
        mount.on_lost = partial(self._tell, "on_session_ended")
        mount.on_answered = self._on_answered
        mount.wake(self._random.uniform(0.0, 0.2))
        self.mounts.append(mount)
        return mount

    def start_clients(self) -> None:
        """No local client changes records in these runs."""

    def boot(self) -> None:
        """Draw the set-up, start the nodes, and let the clients mount."""
        self._draw_set_up()
        self.boot_nodes()
        random = self._random
        for number in range(CLIENTS):
            client, address = f"198.51.100.{number + 1}", random.choice(self.addresses)
            self.add_mount(client, address)
            if random.random() < 0.5:
                others = (random.choice(self.addresses), random.choice(self.hosts).fixed_address)
                self.add_mount(client, random.choice((address, address, *others)))
        self.world.run(0.7)

    def boot_nodes(self) -> None:
        """Start all nodes at once, and the checkers that take samples."""
        for node in self.nodes:
            self.world.later(self._random.uniform(0.0, 0.01), node.boot)
        self.world.run(0.1)
        self.converge()
        self._sample()

    # -- calls to checkers --------------------------------------------------------------------------

    def _tell(self, hook: str, *arguments: object) -> None:
        for checker in self.smb_checkers:
            getattr(checker, hook)(*arguments)

    def _on_answered(self, smbd: Smbd, socket: Socket) -> None:
        self.forwarded_answers += socket.address in smbd.host.kept
        self._tell("on_answered", smbd, socket)

    def _sample(self) -> None:
        pnns = self.history.newest.members if self.history.newest else frozenset()
        members = [self.hosts[pnn] for pnn in sorted(pnns)]
        if not all(self._is_sound(each.node, pnns) for each in members):
            members = []
        holders = {address: each for each in members for address in each.assigned if each.can_answer(address)}
        self._tell("sample", members, holders)
        self.world.later(checkers.SAMPLE_S, self._sample)

    def _is_sound(self, node: SimNode, members: frozenset[int]) -> bool:
        return node.is_serving and members <= node.node.state.linked | {node.pnn}

    def node_gone(self, node: SimNode) -> None:
        """smbd exits with the daemon."""
        for smbd in self.samba.on_node(node.pnn) if not node.is_up else ():
            smbd.exit()
        super().node_gone(node)

    # -- episodes -----------------------------------------------------------------------------------

    def inject_faults(self, faults: int) -> None:
        """Play this many episodes."""
        only = self.only_faults
        for _ in range(faults):
            self.losses.excused = set(range(len(self.nodes))) if self._may_fall_back else set()
            is_storm = "storm" in only if only else self._random.random() < STORM_SHARE
            self.world.log("a storm begins" if is_storm else "a calm episode begins")
            self._begin_moves()
            if is_storm:
                self._storm()
            else:
                self._calm()
            self.repair()

    def _begin_moves(self) -> None:
        if self._random.random() < 0.4:
            self.act("drain", self._random.choice(self.nodes))
        for _ in range(self._random.randint(0 if self._sick.draining else 1, 2)):
            self.world.run(0.1)
            self.act("move", self._random.choice(self.nodes))

    def _calm(self) -> None:
        random = self._random
        self.world.run(random.uniform(0.3, 1.5))
        name = random.choice(self._allowed((*NODE_FAULTS, *HARMLESS_FAULTS, *COMMANDS)))
        node = self._choose_node()
        if name in (*NODE_FAULTS, "deadline", "disable"):
            self.losses.excused.add(node.pnn)
        self.act(name, node)
        self._wait()

    def _storm(self) -> None:
        random = self._random
        self.scene.is_stormy = True
        names = self._allowed((*NODE_FAULTS, *HARMLESS_FAULTS, *COMMANDS, *STORM_FAULTS))
        for _ in range(random.randint(3, 6)):
            # A move takes some milliseconds.
            self.world.run(random.uniform(0.0, random.choice((0.005, 0.02, 0.3, 1.5))))
            self.act(random.choice(names), self._choose_node())
        self._wait()

    def _allowed(self, names: tuple[str, ...]) -> list[str]:
        return [each for each in names if not self.only_faults or each in self.only_faults]

    def _choose_node(self) -> SimNode:
        """Mostly a backend, or a node that has an address with kept clients."""
        backends = [each for each in self.hosts if each.kept]
        holders = [each for each in self.hosts for other in backends if other.kept.keys() & each.assigned]
        return self._random.choice(self._random.choice((backends, holders, self.hosts)) or self.hosts).node

    def _wait(self) -> None:
        """Either the fault is soon over, or it lasts until the checkers can tell."""
        long_s = self._tunables.pause_tolerance + checkers.SETTLE_S + 1.5
        self.world.run(long_s if self._random.random() < 0.6 else self._random.uniform(0.1, 2.0))

    def repair(self) -> None:
        """End all faults, undo all commands, and wait until the cluster is sound."""
        self.world.log("all is repaired")
        self._recovery_callbacks.clear()

        def is_sound() -> bool:
            self._heal()
            return self.world.run_until(lambda: not self.convergence_blockers(), 1.0, 0.1)

        # A command may still wait for its node, and a node that shuts down cannot be started yet.
        self._heal()
        self.world.run(0.3)
        for _ in range(int(CONVERGE_TIMEOUT_S)):
            if is_sound():
                break
        self.converge(0.0)
        self.world.run(1.0 if self.scene.is_stormy else 0.3)
        self.converge()
        self._sick.draining.clear()
        if self.scene.is_stormy:
            self._forget_storm()

    def _heal(self) -> None:
        self.faults.heal()
        self.administrator.undo()
        for host in self.hosts:
            if not host.has_carrier:
                self.services.set_carrier(host.node, is_up=True)

    def _forget_storm(self) -> None:
        """Clients send an echo, and so learn what they have lost."""
        for socket in list(self.public.sockets.values()):
            self.public.transmit(socket)
        self.scene.listed.clear()
        self.scene.is_stormy = False

    def heal_and_verify(self) -> None:
        """The clients close their files. Then nothing may stay kept or forwarded."""
        is_idle = self._random.random() < IDLE_END_SHARE
        self.world.log("the clients rest" if is_idle else "the clients log off")
        for mount in self.mounts:
            mount.is_stopped, mount.logs_off = True, not is_idle
            mount.wake()
        self.world.run_until(lambda: not self._leftovers.leftovers(), IDLE_S if is_idle else 15.0, 0.25)
        self.world.run_until(self._are_moves_over, checkers.SETTLE_S, 0.25)
        self.converge()
        for checker in self.checkers:
            checker.check_final_state()

    def _are_moves_over(self) -> bool:
        """A failback whose probe fails takes more than a second, and may have begun with the last repair."""
        tables = [each.node.components.addresses.table for each in self.nodes if each.is_up]
        return not any(entry.is_releasing for table in tables for entry in table.entries.values())

    # -- faults and commands --------------------------------------------------------------------------

    def act(self, name: str, node: SimNode) -> None:
        """Inject a fault, or give a command."""
        own: Callable[[SimNode], None] | None = getattr(self, f"_do_{name}", None)
        if own is not None:
            own(node)
        else:
            self.world.log(f"fault: {name}")
            self.faults.inject(name, node)

    def _do_revive(self, _node: SimNode) -> None:
        self._heal()

    def _do_carrier(self, node: SimNode) -> None:
        self.services.set_carrier(node, is_up=False)

    def _do_all_carriers(self, _node: SimNode) -> None:
        for node in self.nodes:
            self.services.set_carrier(node, is_up=False)

    def _do_all_pause(self, _node: SimNode) -> None:
        seconds = self.faults.duration_s(0.5, 5.0)
        for node in self.nodes:
            if node.is_up:
                node.pause(seconds)

    def _do_switch(self, _node: SimNode) -> None:
        for node in self.nodes:
            self.network.split([node.pnn])

    def _do_ban(self, node: SimNode) -> None:
        self.world.log(f"n{node.pnn} is banned")
        self.send_control(node, Control.SET_BAN_STATE, BanState(node.pnn, 3).pack())

    def _do_new_leader(self, _node: SimNode) -> None:
        for node in [each for each in self.nodes if each.is_up and each.node.state.is_leader]:
            self.world.log(f"n{node.pnn} is told to step down")
            self.send_control(node, Control.SET_RECMASTERROLE, U32.pack(0))
            node.after(1.0, partial(self.send_control, node, Control.SET_RECMASTERROLE, U32.pack(1)))

    def _do_move(self, node: SimNode) -> None:
        address = self._choose_address()
        # The tool refuses a node that cannot serve.
        targets = [each for each in self.nodes if each.is_up and not each.node.state.own.flags]
        targets = [each for each in targets if address not in each.host.assigned]
        if targets:
            target = node if node in targets else self._random.choice(targets)
            self.administrator.move(address, target, is_planned=True)

    def _do_moveip(self, node: SimNode) -> None:
        address = self._choose_address()
        self.losses.excused.add(address)
        self.administrator.move(address, node, is_planned=False)

    def _do_delete(self, node: SimNode) -> None:
        address = self._choose_address()
        self.losses.excused.add(address)
        self.administrator.delete(address, self._random.choice((self.nodes, [node])))

    def _do_drain(self, node: SimNode) -> None:
        self._sick.draining.add(node.pnn)
        # One node can never have this address, so there may be no other to take it.
        self.losses.excused.add(self.addresses[0])
        self.administrator.drain(node)

    def _do_deadline(self, node: SimNode) -> None:
        self.administrator.cut_clients(node)

    def _do_disable(self, node: SimNode) -> None:
        self._sick.draining.discard(node.pnn)
        self.administrator.disable(node)

    def _do_enable(self, node: SimNode) -> None:
        self.administrator.enable(node)

    def _choose_address(self) -> str:
        """Mostly one with clients, and often one with kept clients."""
        kept = sorted(address for each in self.hosts for address in each.kept)
        used = [each.address for each in self.mounts if each.address in self.addresses]
        return self._random.choice(self._random.choice((kept, used)) or used)
