# SPDX-License-Identifier: GPL-3.0-or-later
"""The process that holds the node's public addresses on this host, and removes them when the daemon exits.

Started as `python -m ctdbpy.daemon.helpers.address_helper FD`; FD is one end of a stream socket pair. A
request to the kernel may have to wait while other programs change the network, and the daemon's loop must not
wait for that.

This process removes all its addresses as soon as the socket closes. When the lease expires, which a paused
daemon cannot notice, it silences them: they stay assigned, but their packets are dropped until the daemon
resumes them. If this process is paused too, the kernel silences them (`host.ip.dead_man_switch`).

Lines from the daemon                                   answers
put ID ADDRESS PREFIX INTERFACE                         `done ID`, or `done ID TEXT` with the error
remove ID ADDRESS [INTERFACE]                           the same
hold ADDRESS INTERFACE                                  none: an earlier helper has put this address
hold_answers ID ADDRESS PORT…                           `done ID` when clients only wait for held answers
part ID ADDRESS                                         `done ID` when the clients have got these answers
announce ADDRESS INTERFACE [SERVER PORT CLIENT PORT]…   none
hush ADDRESS                                            none: announce the address no more
tickle [SERVER PORT CLIENT PORT]…                       none
kill ADDRESS                                            none: end the connections of the address
silence ID                                              `done ID`: no packet passes for any address
resume                                                  none: end the silence
pause [PID]…                                            none: keep exactly these processes from running
lease GRACE_US|-                                        none: hold addresses only under a lease; `-`: without
                                                        one. The first such line has two descriptors: of the
                                                        memory to which the guard writes the lease, and of the
                                                        eventfd that it signals when the lease became shorter
priority                                                none: take a real-time priority, lock memory

Lines that this process sends by itself:
seen NAME=UP… ADDRESS/PREFIX/NAME…   interfaces and addresses, at the start and soon after each change
ended [SERVER PORT CLIENT PORT]…     connections that ended with their address, before `done` for the address
rival ADDRESS HARDWARE_ADDRESS       another machine answers for an address that is held here
rival ADDRESS                        it does so no more
silenced                             the lease has ended, and all addresses are silent
silenced TEXT                        the silent addresses are removed, for this reason
said TEXT                            for the log
"""

from __future__ import annotations

import mmap
import os
import select
import signal
import socket
import sys
import time
from collections.abc import Iterator
from typing import Final

from ctdbpy.errors import HostError
from ctdbpy.host.ip.addresses import HostAddresses
from ctdbpy.host.ip.announcements import Announcer, Ends, bytes_of, text_of
from ctdbpy.host.ip.connection_drain import Partings
from ctdbpy.host.ip.connections import TcpSocket
from ctdbpy.host.ip.dead_man_switch import DeadMan
from ctdbpy.host.ip.duplicate_ip import Rivals
from ctdbpy.host.ip.silence import PausedPrograms, TakeoverListener
from ctdbpy.host.process.realtime import lock_memory, raise_priority

READ_BYTES: Final = 1 << 18
#: Changes come in bursts, so they are reported this long after the first one.
SEEN_DELAY_S: Final = 0.01
#: If the daemon reads slowly, or the kernel gives no list, the report is tried again after this time.
LATER_S: Final = 1.0
#: While this many bytes are unsent, log lines are dropped.
UNSENT_BYTES_MAX: Final = 1 << 20
#: At most this many connections are reported in one line.
ENDED_MAX: Final = 100
#: The index of the lease's expiry time in the shared page, in 8-byte words.
_HOLD_UNTIL: Final = 3
_MICRO: Final = 1_000_000


class Lease:
    """The time until which addresses may be held, as the guard writes it: CLOCK_BOOTTIME in microseconds."""

    def __init__(self) -> None:
        self._page: memoryview | None = None
        self._is_wanted = False
        self._granted_us = 0

    def share(self, fd: int) -> None:
        """Read the lease from this memory. Takes over the descriptor. Raises OSError."""
        try:
            page = mmap.mmap(fd, mmap.PAGESIZE, prot=mmap.PROT_READ)
        finally:
            os.close(fd)
        self._page = memoryview(page).cast("q")

    def want(self, grace_us: int | None) -> None:
        """Require a lease, or none if `grace_us` is None. The guard has `grace_us` to write the first."""
        if grace_us is not None and not self._is_wanted:
            self._granted_us = _now_us() + grace_us
        self._is_wanted = grace_us is not None

    @property
    def left_s(self) -> float | None:
        """Seconds until the lease ends, 0 or less if it has ended; None if there is no limit."""
        until_us = self._page[_HOLD_UNTIL] if self._page is not None else 0
        if until_us == 0 and self._is_wanted:
            until_us = self._granted_us
        return (until_us - _now_us()) / _MICRO if until_us else None


class Helper:
    """Serves one daemon until it exits."""

    def __init__(self, connection: socket.socket) -> None:
        """Raises HostError."""
        connection.setblocking(False)
        self._connection = connection
        self._received = b""
        #: Lines not sent yet. This process must not wait for a daemon that is paused and reads nothing.
        self._unsent = bytearray()
        self._host = HostAddresses(self._log)
        self._announcer = Announcer()
        self._lease = Lease()
        self._dead_man = DeadMan(self._log)
        self._rivals = _watch_rivals()
        self._partings = Partings()
        self._paused = PausedPrograms()
        #: Set exactly while the addresses are silent.
        self._listener: TakeoverListener | None = None
        self._poll = select.poll()
        self._shortened = -1
        #: The addresses that were added here, with their interfaces.
        self._held: dict[bytes, str] = {}
        self._told = ""
        self._tell_s: float | None = 0.0

    def serve(self) -> None:
        """Work until the socket closes, then remove all addresses."""
        poll = self._poll
        poll.register(self._host, select.POLLIN)
        if self._rivals is not None:
            poll.register(self._rivals, select.POLLIN)
        try:
            while True:
                if self._shortened >= 0:
                    poll.register(self._shortened, select.POLLIN)
                wanted = select.POLLIN | (select.POLLOUT if self._unsent else 0)
                poll.register(self._connection, wanted)
                ready = [fd for fd, _events in poll.poll(self._wait_ms())]
                if self._shortened in ready:
                    os.eventfd_read(self._shortened)
                if self._unsent:
                    self._flush()
                self._look_at_lease()
                self._look_at_partings()
                if self._host.fileno() in ready:
                    self._host.take_events()
                    if self._tell_s is None:
                        self._tell_s = time.monotonic() + SEEN_DELAY_S
                if self._connection.fileno() in ready and not self._take():
                    return
                now_s = time.monotonic()
                for trouble in self._announcer.send_due(now_s):
                    self._log(trouble)
                self._look_for_rivals(now_s, ready)
                if self._tell_s is not None and self._tell_s <= now_s:
                    self._tell()
                self._filter_packets()
        finally:
            self._drop_all()
            self._paused.set(())
            self._dead_man.close()
            self._wake_the_last()

    def _wake_the_last(self) -> None:
        """Send the remaining tickles before exiting: no other node may know these clients."""
        timer = select.poll()
        while (due_s := self._announcer.deadline_s) is not None:
            timer.poll(max(0.0, due_s - time.monotonic()) * 1000 + 1)
            self._announcer.send_due(time.monotonic())

    def _wait_ms(self) -> float | None:
        now_s = time.monotonic()
        rivals_s = self._rivals.deadline_s if self._rivals is not None else None
        moments = (
            self._announcer.deadline_s,
            self._tell_s,
            self._dead_man.deadline_s,
            self._partings.deadline_s,
            rivals_s,
        )
        waits = [due - now_s for due in moments if due is not None]
        if self._held and self._listener is None and (left_s := self._lease.left_s) is not None:
            waits.append(left_s)
        # Rounded up, because otherwise the loop would spin during the last millisecond.
        return max(0.0, min(waits)) * 1000 + 1 if waits else None

    def _look_at_lease(self) -> None:
        left_s = self._lease.left_s
        if self._held and self._listener is None and left_s is not None and left_s <= 0:
            self._send("silenced")
            self._silence()

    def _silence(self) -> None:
        if self._listener is None:
            self._listener = TakeoverListener()
            for each in self._listener.sockets:
                self._poll.register(each, select.POLLIN)
        for address in self._held:
            self._announcer.stop(address)
        self._filter_packets()

    def _resume(self) -> None:
        if self._listener is not None:
            for each in self._listener.sockets:
                self._poll.unregister(each)
            self._listener.close()
            self._listener = None
        # The lease may have expired again since the daemon sent its request.
        self._look_at_lease()
        self._filter_packets()

    def _filter_packets(self) -> None:
        """Renew the packet filter. Remove silent addresses if it fails, or if another host has one."""
        if self._listener is None:
            self._dead_man.watch(self._held, self._lease.left_s)
            return
        self._dead_man.watch(self._held, 0.0)
        if (taken := self._listener.announced(self._held, self._own_cards())) is not None:
            reason = f"another host has taken over {text_of(taken)}"
        elif self._held and not self._dead_man.is_silent:
            reason = "they cannot be kept silent without nftables"
        else:
            return
        self._send(f"silenced {reason}")
        self._drop_all()
        self._dead_man.watch(self._held, 0.0)

    def _own_cards(self) -> set[bytes]:
        try:
            return {link.hardware_address for link in self._host.look().links.values()}
        except HostError:
            return set()

    def _look_for_rivals(self, now_s: float, ready: list[int]) -> None:
        """Report when another host starts or stops answering ARP for an address held here."""
        if self._rivals is None:
            return
        # Another machine may well have an address that is silent here.
        held = self._held if self._listener is None else {}
        if self._rivals.fileno() not in ready and not self._rivals.has_work(now_s, held):
            return
        for address, hardware_address in self._rivals.read(now_s, held):
            self._send(f"rival {text_of(address)} {hardware_address}")
        for address in self._rivals.due(now_s, held):
            try:
                link = self._host.link(self._held[address])
            except HostError:
                continue  # The interface is gone, and the address with it.
            self._announcer.ask_for(address, link)
        for address in self._rivals.gone(now_s, held):
            self._send(f"rival {text_of(address)}")

    def _drop_all(self) -> None:
        held, self._held = self._held, {}
        # In reverse order: when an interface loses its first address, the kernel rearranges all others.
        for address in reversed(held):
            self._announcer.stop(address)
            try:
                self._host.remove(address)
            except HostError as error:
                self._log(str(error))
        if held and self._host.can_destroy:
            # The daemon is dead or paused, so perhaps no other node knows of these clients: tickle them.
            self._announcer.wake_later(time.monotonic(), self._end_orphans(*held))

    # -- requests of the daemon -----------------------------------------------------------------

    def _take(self) -> bool:
        """Execute the received requests. Returns False if the daemon is gone."""
        try:
            data, descriptors, _flags, _address = socket.recv_fds(self._connection, READ_BYTES, 2)
        except (BlockingIOError, InterruptedError):
            return True
        except OSError:
            return False
        if descriptors:
            page, self._shortened = descriptors
            self._lease.share(page)
        if not data:
            return False
        *lines, self._received = (self._received + data).split(b"\n")
        removed: list[tuple[str, bytes]] = []
        for line in lines:
            verb, *words = os.fsdecode(line).split(" ")
            if verb != "remove":
                self._removed(removed)
            try:
                self._do(verb, words, removed)
            except (ValueError, OSError) as error:
                # Only log it: if this process exited, all public addresses of this host would go with it.
                self._log(f"ignored a line of the daemon that is not valid: {line!r}: {error}")
        self._removed(removed)
        return True

    def _do(self, verb: str, words: list[str], removed: list[tuple[str, bytes]]) -> None:
        match verb, words:
            case "put", [deed, address, prefix, interface]:
                self._put(deed, bytes_of(address), int(prefix), interface)
            case "remove", [deed, address, *interface]:
                self._remove(deed, bytes_of(address), "".join(interface), removed)
            case "hold_answers", [deed, address, *ports]:
                self._hold_answers(deed, bytes_of(address), [int(port) for port in ports])
            case "part", [deed, address]:
                if not self._partings.part(deed, bytes_of(address)):
                    self._send(f"done {deed}")
            case "hold", [address, interface]:
                self._held[bytes_of(address)] = interface
            case "announce", [address, interface, *ends]:
                self._announce(bytes_of(address), interface, tuple(_ends(ends)))
            case "hush", [address]:
                self._announcer.stop(bytes_of(address))
            case "tickle", ends:
                self._log(self._announcer.tickle(_ends(ends)))
            case "kill", [address]:
                self._end_connections(bytes_of(address))
            case "silence", [deed]:
                self._silence()
                self._send(f"done {deed}")
            case "resume", []:
                self._resume()
            case "pause", pids:
                self._paused.set(map(int, pids))
            case "lease", [grace_us]:
                self._lease.want(None if grace_us == "-" else int(grace_us))
            case "priority", []:
                for outcome in (lock_memory(), raise_priority()):
                    self._log("" if outcome.done else outcome.text)
            case _:
                raise ValueError(f"unknown command, or wrong number of words ({len(words)})")

    def _hold_answers(self, deed: str, address: bytes, ports: list[int]) -> None:
        try:
            self._partings.hold(deed, address, ports)
        except HostError as error:
            self._log(f"{error}; requests of clients may be lost when their address moves")
            self._send(f"done {deed}")

    def _look_at_partings(self) -> None:
        try:
            for deed in self._partings.look():
                self._send(f"done {deed}")
        except HostError as error:
            self._log(str(error))
            for address in self._partings.addresses:
                self._end_parting(address)

    def _end_parting(self, address: bytes) -> None:
        """Stop holding back answers and requests of this address's clients."""
        try:
            deed = self._partings.forget(address)
        except HostError as error:
            self._log(str(error))
            return
        if deed is not None:
            self._send(f"done {deed}")

    def _put(self, deed: str, address: bytes, prefix: int, interface: str) -> None:
        self._end_parting(address)
        left_s = self._lease.left_s
        if left_s is not None and left_s <= 0:
            self._send(f"done {deed} cannot put '{text_of(address)}' on '{interface}': the lease is over")
            return
        try:
            self._host.put(address, prefix, interface, self._held)
        except HostError as error:
            self._send(f"done {deed} {error}")
            if not self._host.carries(address):
                return
        else:
            self._send(f"done {deed}")
        # Track a partly added address too, so that it is removed with the others.
        self._held[address] = interface

    def _remove(self, deed: str, address: bytes, interface: str, removed: list[tuple[str, bytes]]) -> None:
        if not interface or self._held.get(address) == interface:
            self._announcer.stop(address)
        if not self._host.can_destroy:
            self._end_connections(address)
        try:
            is_gone = self._host.remove(address, interface)
        except HostError as error:
            self._send(f"done {deed} {error}")
            return
        if is_gone:
            self._held.pop(address, None)
            self._end_parting(address)
            removed.append((deed, address))
        else:
            self._send(f"done {deed}")

    def _removed(self, removed: list[tuple[str, bytes]]) -> None:
        """Kill the connections of all removed addresses together, because that scans all sockets."""
        if removed and self._host.can_destroy:
            self._end_orphans(*(address for _deed, address in removed))
        for deed, _address in removed:
            self._send(f"done {deed}")
        removed.clear()

    def _announce(self, address: bytes, interface: str, connections: tuple[Ends, ...]) -> None:
        if self._listener is not None:
            # Announcements would bypass the packet filter and break the silence.
            return
        try:
            link = self._host.link(interface)
        except HostError as error:
            self._log(str(error))
        else:
            self._log(self._announcer.announce(time.monotonic(), address, link, connections))

    def _end_connections(self, *addresses: bytes) -> list[TcpSocket]:
        try:
            return self._host.end_connections(addresses, self._announcer.sender)
        except HostError as error:
            self._log(str(error))
            return []

    def _end_orphans(self, *addresses: bytes) -> tuple[Ends, ...]:
        """Kill the connections of removed addresses. Clients get no RST; the next node tickles them."""
        ended = tuple(
            Ends(each.address, each.port, each.client, each.client_port)
            for each in self._end_connections(*addresses)
            if each.client_waits
        )
        for first in range(0, len(ended), ENDED_MAX):
            words = (
                f"{text_of(server)} {port} {text_of(client)} {client_port}"
                for server, port, client, client_port in ended[first : first + ENDED_MAX]
            )
            self._send(f"ended {' '.join(words)}")
        return ended

    # -- reports to the daemon --------------------------------------------------------------------

    def _tell(self) -> None:
        self._tell_s = None
        if self._unsent:
            # The daemon is slow to read. It gets the newest state later.
            self._tell_s = time.monotonic() + LATER_S
            return
        try:
            sight = self._host.look()
        except HostError as error:
            self._log(str(error))
            self._tell_s = time.monotonic() + LATER_S
            return
        words = [f"{link.name}={int(link.is_up)}" for link in sight.links.values()]
        for address, standing in sight.addresses.items():
            for each in standing:
                if each.index in sight.links:
                    words.append(f"{text_of(address)}/{each.prefix}/{sight.links[each.index].name}")
        text = " ".join(words)
        if text != self._told:
            self._told = text
            self._send(f"seen {text}")

    def _log(self, text: str) -> None:
        if text and len(self._unsent) < UNSENT_BYTES_MAX:
            self._send(f"said {text}")

    def _send(self, line: str) -> None:
        self._unsent += os.fsencode(f"{line}\n")
        self._flush()

    def _flush(self) -> None:
        try:
            while self._unsent:
                del self._unsent[: self._connection.send(self._unsent)]
        except (BlockingIOError, InterruptedError):
            pass
        except OSError:
            # The daemon is gone. The next read notices that, and all addresses are removed then.
            self._unsent.clear()


def _watch_rivals() -> Rivals | None:
    """Return None if raw sockets are not allowed; the announcer reports that."""
    try:
        return Rivals()
    except OSError:
        return None


def _ends(words: list[str]) -> Iterator[Ends]:
    for number in range(0, len(words) - 3, 4):
        server, server_port, client, client_port = words[number : number + 4]
        yield Ends(bytes_of(server), int(server_port), bytes_of(client), int(client_port))


def _now_us() -> int:
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1000


def main() -> None:
    """Serve the socket; its descriptor is the only argument."""
    # Exit only when the socket closes. A signal to the whole group stops the daemon, which closes it.
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    with socket.socket(fileno=int(sys.argv[1])) as connection:
        try:
            helper = Helper(connection)
        except HostError as error:
            connection.sendall(os.fsencode(f"said {error}\n"))
            os._exit(1)
        helper.serve()
        os._exit(0)


if __name__ == "__main__":
    main()
