# SPDX-License-Identifier: GPL-3.0-or-later
"""Everyday events of cables, switches, network managers and firewalls."""

from __future__ import annotations

import re
import time
from contextlib import ExitStack
from itertools import permutations
from typing import Final

from ctdbpy.lab import partial_faults
from ctdbpy.lab.everyday.scene import SUSPECTED_S, TOLERATED_S, Scene, require

_INTERFACES: Final = {"private": "priv0", "public": "pub0"}
#: Time for clients to take and release locks, before a health check can repair anything.
_UNCHECKED_S: Final = 4.0

# --- cables and switches --------------------------------------------------------------------------


def carrier_blip(scene: Scene) -> None:
    """A public port has no carrier for 1 s."""
    _lose_carrier(scene, [scene.node], "public", 1)


def public_silence(scene: Scene) -> None:
    """A public port passes nothing for 4 s, as when a bond fails over."""
    with scene.cut(scene.node, "public", "silent"):
        stay_unreachable(scene, scene.lab.address("c0"), 4)


def public_switch_restart(scene: Scene) -> None:
    """All public ports have no carrier for 4 s, and return one after the other."""
    _lose_carrier(scene, scene.nodes, "public", 4)


def private_switch_restart(scene: Scene) -> None:
    """All private ports have no carrier for 15 s, which is longer than `PauseTolerance`."""
    _lose_carrier(scene, scene.nodes, "private", 15)


def private_port_flaps(scene: Scene) -> None:
    """A private port loses its carrier three times, for 1 s each."""
    for _ in range(3):
        _lose_carrier(scene, [scene.node], "private", 1)
        scene.wait(2)


def link_blip(scene: Scene) -> None:
    """One node does not hear another for some seconds, on either network."""
    for side in _INTERFACES:
        scene.enter_context(scene.unheard(scene.node, scene.peer, side))
    stay_unreachable(scene, scene.lab.address(scene.peer, "private"), TOLERATED_S)


def packet_loss(scene: Scene) -> None:
    """A private port loses 10 % of its packets for 8 s."""
    scene.callback(partial_faults.lose_packets, scene.lab, scene.node, 0)
    partial_faults.lose_packets(scene.lab, scene.node, 10)
    scene.run(f"ping -q -i 0.02 -w 8 {scene.peer} | grep ' [1-9][0-9.]*% packet loss'")


def nodes_isolated(scene: Scene) -> None:
    """No node hears another for 16 s. All are suspended, and none goes on without the others."""
    for host, peer in permutations(scene.nodes, 2):
        for side in _INTERFACES:
            scene.enter_context(scene.unheard(host, peer, side))
    stay_unreachable(scene, scene.lab.address(scene.peer, "private"), 16)


def port_isolation(scene: Scene) -> None:
    """The public switch lets the nodes reach only clients, and there is no router."""
    for host in scene.nodes:
        scene.callback(scene.lab.isolate, host, is_isolated=False)
        scene.lab.isolate(host)
    stay_unreachable(scene, scene.lab.address(scene.peer), SUSPECTED_S + 5)


def backup_traffic(scene: Scene) -> None:
    """A private port has an RTT of 120 ms, as when a backup fills its queue."""
    scene.callback(scene.lab.delay, scene.node, 0)
    scene.lab.delay(scene.node, 120)
    scene.run(f"ping -I priv0 -c 2 -i 0.2 {scene.peer} | grep -E 'time=[0-9]{{3}}'")
    scene.last(SUSPECTED_S)


def stay_unreachable(scene: Scene, address: str, duration_s: float) -> None:
    """Verify that the node does not reach an address, and return after this time."""
    until_s = time.monotonic() + duration_s
    scene.run(f"! ping -c 1 -W 0.5 {address}")
    scene.wait(until_s - time.monotonic())


def _lose_carrier(scene: Scene, hosts: list[str], side: str, duration_s: float) -> None:
    with ExitStack() as ports:
        for host in hosts:
            ports.callback(scene.wait, 0.5)
            ports.enter_context(scene.cut(host, side, "pulled"))
        scene.run(f"grep -x 0 /sys/class/net/{_INTERFACES[side]}/carrier")
        scene.wait(duration_s)


# --- network managers -----------------------------------------------------------------------------


def network_restart(scene: Scene) -> None:
    """Both interfaces are down for 1 s, and return with only their fixed addresses, as with ifupdown."""
    down, up = "", ""
    for side, interface in _INTERFACES.items():
        address = scene.lab.address(scene.node, side)
        down += f"ip link set {interface} down; ip address flush dev {interface} || true\n"
        up += f"ip address replace {address}/24 broadcast + dev {interface}; ip link set {interface} up\n"
    scene.undo_by(up)
    scene.run(f"{down}sleep 1\n{up}")
    scene.wait(_UNCHECKED_S)


def networkd_restart(scene: Scene) -> None:
    """An update restarts systemd-networkd on all nodes."""
    scene.run_everywhere("systemctl restart systemd-networkd")
    _wait_for_networkd(scene)


def networkd_reconfigure(scene: Scene) -> None:
    """systemd-networkd configures all interfaces again, as for `netplan apply`."""
    scene.run_everywhere("networkctl reconfigure priv0 pub0")
    _wait_for_networkd(scene)


def _wait_for_networkd(scene: Scene) -> None:
    scene.wait(_UNCHECKED_S)
    scene.run_everywhere("networkctl list pub0 | grep 'routable *configur'")


def rules_removed(scene: Scene) -> None:
    """All nodes lose the routing rules that the kernel has not made."""
    removed = scene.run_everywhere(
        """
        for preference in $(ip rule | cut -d: -f1 | grep -vxE '0|32766|32767'); do
            if ip rule delete preference $preference; then echo $preference; fi
        done
        """
    )
    require(any(removed), "a node had a routing rule")
    scene.wait(_UNCHECKED_S)


def address_removed(scene: Scene) -> None:
    """A public address is removed from its interface."""
    addresses = scene.bed.holders()[scene.node]
    require(addresses, f"'{scene.node}' has a public address")
    scene.run(f"ip address delete {addresses[0]}/24 dev pub0")
    scene.wait(_UNCHECKED_S)


def vlan_added(scene: Scene) -> None:
    """A new VLAN gets a public address. It has no router or client yet, and nodes have no address in it.

    A kernel without 802.1Q gets a private macvlan, which hears nothing either.
    """
    scene.undo_by("ip link delete pub0.7", scene.nodes)
    add = "ip link add link pub0 name pub0.7 up type"
    # Without this, a macvlan would answer for the addresses of the untagged network.
    ignore = "echo 1 >/proc/sys/net/ipv4/conf/pub0.7/arp_ignore"
    scene.run_everywhere(f"{add} vlan id 7 || {add} macvlan mode private; {ignore}")
    scene.undo_addition("ip", "10.79.0.200")
    scene.run("ctdbctl ip add 10.79.0.200/24 --interface pub0.7")
    scene.last(SUSPECTED_S)
    require(any(scene.run_everywhere("ip -4 address show dev pub0.7")), "a node serves the VLAN")


# --- firewalls ------------------------------------------------------------------------------------


def firewall_reload(scene: Scene) -> None:
    """All nodes reload Debian's nftables.conf, which begins with `flush ruleset`."""
    _flush_by(scene, "systemctl reload nftables")


def firewall_restart(scene: Scene) -> None:
    """An update restarts nftables.service on all nodes."""
    _flush_by(scene, "systemctl restart nftables")


def firewall_flush(scene: Scene) -> None:
    """An administrator flushes all rules of all nodes, and loads none."""
    if scene.lab.layout.booted:
        scene.undo_by("systemctl reload nftables", scene.nodes)
    _flush_by(scene, "nft flush ruleset")


def _flush_by(scene: Scene, command: str) -> None:
    scene.run_everywhere(f"nft add table ip {scene.name}; {command}; ! nft list table ip {scene.name}")
    scene.wait(_UNCHECKED_S)


def ping_dropped(scene: Scene) -> None:
    """The firewall of one node drops all ICMP."""
    table = f"ip {scene.name}"
    chain = "chain in { type filter hook input priority -10; ip protocol icmp counter drop; }"
    scene.undo_by(f"nft 'add table {table}; delete table {table}'")
    scene.run(f"nft 'table {table} {{ {chain}; }}'")
    stay_unreachable(scene, scene.lab.address("c0"), SUSPECTED_S)
    require(re.search("packets [1-9]", scene.run(f"nft list table {table}")), "a ping was dropped")
