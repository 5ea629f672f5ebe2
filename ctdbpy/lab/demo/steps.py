# SPDX-License-Identifier: GPL-3.0-or-later
"""The demo itself: its steps, and what they check."""

from __future__ import annotations

import time
from contextlib import ExitStack, closing
from typing import Final

from impacket import nt_errors

from ctdbpy.admin.demo.result import DemoResult
from ctdbpy.admin.demo.screen import Screen
from ctdbpy.lab.bed import SERVICES
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.handles import HandleClient
from ctdbpy.lab.demo import voicemail
from ctdbpy.lab.demo.client import SHARE
from ctdbpy.lab.demo.cluster import ADDRESSES, DemoCluster
from ctdbpy.lab.demo.nfs_and_iscsi import NfsAndIscsiClients
from ctdbpy.lab.demo.programs import ClientProcess, acknowledged_messages
from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.waiting import wait_until

MAILBOXES: Final = 60
COPY_WAIT: Final = "the copy had to wait, while its node lost power"
BYSTANDER_WAIT: Final = "clients of the other nodes had to wait"
_COPY_TIMEOUT_S: Final = 900.0
_STEP_TIMEOUT_S: Final = 400.0
_POWER_OFF_AT: Final = 0.5
_SHARED_MAILBOXES: Final = 5
#: Where the client host has the store that it copies.
_SOURCE: Final = "/var/tmp/store"
_TITLES: Final = {"smb": "SMB", "nfs": "NFS", "iscsi": "iSCSI"}


def run(demo: DemoCluster, screen: Screen, mailboxes: int) -> DemoResult:
    """Run the demo on a cluster that is up. Raises LabError if it cannot continue."""
    result = DemoResult()
    screen.step(f"The cluster starts, with ctdbpyd: {demo.title}")
    demo.start(screen.log)
    _show_placement(demo, screen)
    if left_out := " and ".join(_TITLES[each] for each in SERVICES if each not in demo.bed.services):
        screen.log(
            f"the demo leaves out {left_out}, which the nodes cannot serve on {demo.bed.storage.title}"
        )
        result.add("left out on this file system", left_out)
    files = voicemail.make_tree(demo.lab.path("c0", _SOURCE), mailboxes)

    screen.step("The same file from two nodes: one client has it, the other is refused until it lets go")
    _show_locking(demo, screen, result)

    screen.step("An address moves as planned, and its client keeps its lock")
    with demo.lab.network("c0"):
        _show_planned_move(demo, screen, result)

    with ExitStack() as clients:
        others = None
        if {"nfs", "iscsi"} <= set(demo.bed.services):
            others = clients.enter_context(closing(NfsAndIscsiClients(demo.bed, screen)))
            screen.step("An NFS client locks a file and writes to it; an iSCSI initiator writes to a disk")
            others.start()

        store = f"a voicemail store ({mailboxes} mailboxes, {files:,} files)"
        screen.step(f"An SMB client copies {store}; two leave messages")
        victim, successor = _copy_through_a_power_cut(demo, screen, result, mailboxes, files)

        screen.step("Every checksum, through another node and on the cluster file system")
        _verify(demo, screen, result, mailboxes, files, successor)

        if others:
            screen.step("The NFS lock and the iSCSI disk, which were on that node, too")
            others.check(result)

    screen.step(f"The power of {victim} comes back")
    began_s = time.monotonic()
    demo.boot(victim)
    screen.log(f"{victim} boots, joins the cluster, and starts its servers")
    demo.wait_balanced()
    screen.log(f"{victim} is healthy, and has an address again")
    result.add(
        f"{victim} back, healthy, with an address", f"{time.monotonic() - began_s:.1f} s after its power"
    )
    _show_placement(demo, screen)

    if demo.is_continuous:
        screen.step("An open, locked file lives through a power loss (SMB3 Transparent Failover)")
        with demo.lab.network("c0"):
            _show_transparent_failover(demo, screen, result)
    return result


def _show_placement(demo: DemoCluster, screen: Screen) -> None:
    leader = demo.cluster.leader(demo.lab.nodes[0])
    screen.log(f"all nodes are healthy, {leader} leads (a majority has chosen it)")
    holders = demo.holders(demo.lab.nodes[0])
    screen.log(", ".join(f"{address} is on {host}" for address, host in sorted(holders.items())))


def _show_locking(demo: DemoCluster, screen: Screen, result: DemoResult) -> None:
    first = demo.start_client("first", "hold", ADDRESSES[0], "locked.txt")
    demo.poll_until([first], lambda: bool(first.lines), timeout_s=_STEP_TIMEOUT_S)
    screen.log(f"through {ADDRESSES[0]}: opened exclusively")
    second = demo.start_client("second", "hold", ADDRESSES[1], "locked.txt")
    demo.poll_until([second], lambda: bool(second.lines), timeout_s=_STEP_TIMEOUT_S)
    refused = second.lines[0].get("status") == nt_errors.STATUS_SHARING_VIOLATION
    screen.log(f"through {ADDRESSES[1]}: {second.lines[0].get('refused', 'opened, too')}")
    first.finish()
    demo.poll_until([first], lambda: first.is_done, timeout_s=_STEP_TIMEOUT_S)
    third = demo.start_client("third", "hold", ADDRESSES[1], "locked.txt")
    demo.poll_until([third], lambda: bool(third.lines), timeout_s=_STEP_TIMEOUT_S)
    granted = "refused" not in third.lines[0]
    screen.log(f"through {ADDRESSES[1]}, after the first has let go: {'opened' if granted else 'refused'}")
    third.finish()
    demo.poll_until([third], lambda: third.is_done, timeout_s=_STEP_TIMEOUT_S)
    result.add(
        "a file held through one node, asked for at another", "refused, then granted", refused and granted
    )


def _show_planned_move(demo: DemoCluster, screen: Screen, result: DemoResult) -> None:
    address, holders = ADDRESSES[0], demo.holders("n0")
    old, new = holders[address], holders[ADDRESSES[2]]

    def connect(to: str) -> tuple[smb.SmbConnection, bytes]:
        connection = stack.enter_context(closing(smb.SmbConnection(to, SHARE, demo.user, PASSWORD)))
        return connection, connection.call(smb.create("plan.ods", smb.READ_AND_WRITE, smb.OPEN_IF)).handle

    with ExitStack() as stack:
        (holder, held), (rival, wanted) = connect(address), connect(ADDRESSES[1])
        holder.call(smb.lock(held, 0, 1, smb.LOCK_NOW))
        screen.log(f"through {address} on {old}: 'plan.ods' is locked")
        demo.bed.ctl(f"ip move {address} {new}")
        screen.log(f"{new} has {address}, and forwards the client's packets to {old}")
        try:
            rival.call(smb.lock(wanted, 0, 1, smb.LOCK_NOW), expected=smb.LOCK_NOT_GRANTED)
            holder.call(smb.write(held, 0, b"still mine"))
            holder.call(smb.lock(held, 0, 1, smb.UNLOCK))
            problem = ""
        except (OSError, smb.SmbError) as error:
            problem = str(error)
        screen.log(problem or "another client is refused, and the first writes on the same connection")
        demo.bed.ctl(f"ip move {address} {old}")
    result.add("a lock in a planned move", "lost" if problem else "kept", not problem)


def _copy_through_a_power_cut(
    demo: DemoCluster, screen: Screen, result: DemoResult, mailboxes: int, files: int
) -> tuple[str, str]:
    """Returns the node that lost its power, and the node that has its address now."""
    address = ADDRESSES[0]
    victim = demo.holders("n0")[address]
    copier = demo.start_client("copy", "copy", address, _SOURCE, str(mailboxes))
    names = voicemail.mailboxes(min(_SHARED_MAILBOXES, mailboxes))
    # The writers have to wait until the copy has passed their mailboxes, because it would overwrite messages.
    copied = files * len(names) // mailboxes
    demo.poll_until([copier], lambda: _files(copier) >= copied, timeout_s=_COPY_TIMEOUT_S)
    writers = [
        demo.start_client(f"writer-{number}", "write", ADDRESSES[number], f"caller-{number}", *names)
        for number in (1, 2)
    ]
    clients = [copier, *writers]

    def watch(part: float) -> bool:
        left = sum("message" in line for writer in writers for line in writer.lines)
        screen.progress(
            _files(copier) / files, f"{_files(copier):,} of {files:,} files, {left:,} messages left"
        )
        return copier.is_done or _files(copier) >= part * files

    demo.poll_until(clients, lambda: watch(_POWER_OFF_AT), timeout_s=_COPY_TIMEOUT_S)
    demo.poll_until(clients, lambda: all(writer.lines for writer in writers), timeout_s=_STEP_TIMEOUT_S)
    for program in clients:
        program.longest_us = 0
    demo.lab.power_off(victim)
    off_ns = time.monotonic_ns()
    screen.log(f"{victim}, which the copy goes through, loses its power")
    survivor = next(host for host in demo.lab.nodes if host != victim)
    demo.poll_until(clients, lambda: _wrote_since(copier, off_ns), timeout_s=_STEP_TIMEOUT_S)
    wait_until(
        f"'{address}' has moved",
        lambda: demo.holders(survivor).get(address, victim) != victim,
        timeout_s=_STEP_TIMEOUT_S,
    )
    successor = demo.holders(survivor)[address]
    copy_s = copier.longest_us / 1e6
    screen.log(f"{successor} has {address}; the copy had to wait for {copy_s:.2f} s and goes on")
    copier.finish()
    demo.poll_until(clients, lambda: watch(1.0) and copier.is_done, timeout_s=_COPY_TIMEOUT_S)
    screen.log(f"the copy is done: {files:,} files, each read back with the right checksum")
    for writer in writers:
        writer.finish()
    demo.poll_until(writers, lambda: all(writer.is_done for writer in writers), timeout_s=_STEP_TIMEOUT_S)

    result.add_wait(COPY_WAIT, copier.longest_us / 1e6)
    result.add_wait(BYSTANDER_WAIT, max(writer.longest_us for writer in writers) / 1e6)
    messages = acknowledged_messages(writers)
    collisions = sum(writer.lines[-2].get("taken", 0) for writer in writers if len(writer.lines) > 1)
    errors = voicemail.check_messages(demo.share_contents(successor), messages)
    for line in errors[:10]:
        screen.log(line)
    screen.log(
        f"{len(messages):,} messages in {len(names)} mailboxes; "
        f"a number was the other writer's already {collisions:,} times"
    )
    result.add(
        "messages of two writers, in the same mailboxes",
        f"{len(messages):,}, {len(errors)} lost or wrong",
        not errors,
    )
    return victim, successor


def _verify(
    demo: DemoCluster, screen: Screen, result: DemoResult, mailboxes: int, files: int, successor: str
) -> None:
    other = next(
        (address for address, host in sorted(demo.holders(successor).items()) if host != successor),
        ADDRESSES[1],
    )
    reader = demo.start_client("verify", "verify", other, str(mailboxes))

    def watch() -> bool:
        screen.progress(_files(reader) / files, f"{_files(reader):,} of {files:,} files read through {other}")
        return reader.is_done

    demo.poll_until([reader], watch, timeout_s=_COPY_TIMEOUT_S)
    errors = [*reader.lines[-1]["wrong"], *voicemail.check_tree(demo.share_contents(successor), mailboxes)]
    for line in errors[:10]:
        screen.log(line)
    screen.log(f"{files:,} files compared twice")
    wrong_files = {line.partition(":")[0] for line in errors}
    result.add("files of the store with another checksum", f"{len(wrong_files)} of {files:,}", not errors)


def _show_transparent_failover(demo: DemoCluster, screen: Screen, result: DemoResult) -> None:
    victim = demo.holders("n0")[ADDRESSES[0]]
    with (
        closing(HandleClient(ADDRESSES[0], SHARE, demo.user, demo.kerberos)) as holder,
        closing(HandleClient(ADDRESSES[1], SHARE, demo.user, demo.kerberos)) as other_client,
    ):
        handle = holder.open("ledger.db", sharing=0)
        holder.lock(handle)
        screen.log(f"through {victim}: 'ledger.db' is open exclusively, and locked; {victim} loses its power")
        began_s = time.monotonic()
        demo.lab.power_off(victim)
        holder.wait_for_reset()
        holder.reconnect()
        try:
            other_client.open(handle.name)
            refusal = ""
        except smb.SmbError as error:
            refusal = str(error)
        screen.log(f"another client asks for the file: {refusal or 'it has got it'}")
        holder.reclaim(handle)
        holder.write(handle, b"still mine")
        wait_s = time.monotonic() - began_s
        holder.lock(handle, smb.UNLOCK)  # This fails if the lock was lost.
        holder.close_file(handle)
    screen.log(f"after {wait_s:.2f} s the first client writes with the same handle, and still has its lock")
    result.add("an open, locked file in a power loss", "kept" if refusal else "opened twice", bool(refusal))
    result.add_wait("its client had to wait", wait_s)
    demo.boot(victim)
    demo.wait_balanced()


def _files(program: ClientProcess) -> int:
    return int(program.lines[-1]["files"]) if program.lines else 0


def _wrote_since(program: ClientProcess, since_ns: int) -> bool:
    return (
        bool(program.lines)
        and int(program.lines[-1]["at_ns"]) > since_ns + 100_000_000
        and program.longest_us > 0
    )


def next_commands(name: str) -> str:
    """Return commands to try on a cluster that was kept."""
    commands = ("sh {} n0 ctdbctl status", "sh {} n0 ctdbctl why", "power-off {} n1", "down {}")
    return "\n".join("   ./dev lab " + each.format(f"--name {name}") for each in commands)
