# SPDX-License-Identifier: GPL-3.0-or-later
"""An NFSv3 client with locks, in user space, for lab hosts: `python -m tests.cluster.nfs_client MACHINE`.

It takes commands as lines of JSON, ["verb", arguments …], and answers each with one line. It also does
the other jobs of a client's host: a port mapper, and a status monitor that keeps SM_NOTIFY calls for the verb
`notices`.

    mount ADDRESS PATH            a file handle as hex
    create ADDRESS HANDLE NAME    the same, of a file in that directory
    write ADDRESS HANDLE OFFSET TEXT, read ADDRESS HANDLE OFFSET COUNT
    lock ADDRESS HANDLE OFFSET LENGTH RECLAIM, unlock ADDRESS HANDLE OFFSET LENGTH     NLM's status word
    notices                       [[mon_name, state, from] …] since the last time; waits for one
    forget_notices                drops the notices received so far
    wait_for_lock ADDRESS HANDLE OFFSET LENGTH     "blocked" while another client has it
    granted                       waits for NLM's GRANTED call; the address that it came from
    restart ADDRESS               tell the server that this machine has restarted, as its status monitor would
    connect_4 ADDRESS             become a client of NFSv4.0 there, and keep the connection
    find_lock_port ADDRESS        from now on use the lock manager's port that the port mapper there names
    use_privileged_ports          from now on call NFS from ports below 1024: at most 400 calls a minute
    over PROTOCOL                 from now on speak NLM by "udp" (always from one port) or "tcp"
"""

from __future__ import annotations

import json
import os
import queue
import socket
import sys
import time
from typing import Any, Final

from ctdbpy.errors import ServiceError
from ctdbpy.lab.clients.nfs.callbacks import CallbackServer
from ctdbpy.net.rpc import oncrpc
from ctdbpy.net.rpc.oncrpc import RpcService
from ctdbpy.wire.xdr import XdrReader, opaque, uint

_NFS: Final = RpcService("nfs", oncrpc.NFS, 3, 2049)
_MOUNT: Final = RpcService("mountd", oncrpc.MOUNT, 3)
_LOCKS: Final = RpcService("nlockmgr", oncrpc.LOCK_MANAGER, 4)
_STATUS: Final = RpcService("status", oncrpc.STATUS, 1)
_STATES: Final = (
    "granted",
    "denied",
    "no locks",
    "blocked",
    "grace",
    "deadlock",
    "read-only",
    "stale",
    "too big",
    "failed",
)
_LIMIT_S: Final = 10.0
_STATE: Final = 1


class Client:
    """One client machine, known to lock managers as `machine`."""

    def __init__(self, machine: str) -> None:
        self._machine = machine
        self._credential = oncrpc.unix_credential(machine=machine)
        self._protocol = "udp"
        self._lock_port = 599
        self._source: str | None = None
        self._udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._udp.bind(("0.0.0.0", 0))
        self._tcp: dict[str, socket.socket] = {}
        self._xid = 1
        self._granted: queue.Queue[str] = queue.Queue()
        self._notices: queue.Queue[tuple[str, int, str]] = queue.Queue()

    # -- verbs -------------------------------------------------------------------------------

    def mount(self, address: str, path: str) -> str:
        reply = oncrpc.call(
            address, _MOUNT, 1, opaque(path.encode()), timeout_s=_LIMIT_S, credential=self._credential
        )
        _expect(reply)
        return reply.opaque().hex()

    def create(self, address: str, handle: str, name: str) -> str:
        unchanged = uint(1) + uint(0o666) + uint(0) * 5
        reply = self._nfs(
            address, 8, opaque(bytes.fromhex(handle)) + opaque(name.encode()) + uint(0) + unchanged
        )
        assert reply.uint() == 1, "it gives a handle"
        return reply.opaque().hex()

    def write(self, address: str, handle: str, offset: int, text: str) -> int:
        data = text.encode()
        place = opaque(bytes.fromhex(handle)) + offset.to_bytes(8, "big") + uint(len(data))
        reply = self._nfs(address, 7, place + uint(2) + opaque(data))
        _skip_change(reply)
        return reply.uint()

    def read(self, address: str, handle: str, offset: int, count: int) -> str:
        place = opaque(bytes.fromhex(handle)) + offset.to_bytes(8, "big") + uint(count)
        reply = self._nfs(address, 6, place)
        if reply.uint():
            reply.read(84)
        reply.read(8)
        return reply.opaque().decode()

    def lock(self, address: str, handle: str, offset: int, length: int, reclaim: bool) -> str:
        now = uint(0) + uint(1)  # do not block; exclusive
        lock = self._lock(handle, offset, length)
        return self._nlm(address, 2, opaque(b"c") + now + lock + uint(int(reclaim)) + uint(_STATE))

    def wait_for_lock(self, address: str, handle: str, offset: int, length: int) -> str:
        blocking = uint(1) + uint(1)
        lock = self._lock(handle, offset, length)
        return self._nlm(address, 2, opaque(b"w") + blocking + lock + uint(0) + uint(_STATE))

    def granted(self) -> str:
        try:
            return self._granted.get(timeout=30)
        except queue.Empty:
            return ""

    def unlock(self, address: str, handle: str, offset: int, length: int) -> str:
        return self._nlm(address, 4, opaque(b"c") + self._lock(handle, offset, length))

    def restart(self, address: str) -> str:
        own = socket.gethostbyname(os.uname().nodename)
        restarted = opaque(own.encode()) + uint(_STATE + 2)
        oncrpc.call(address, _STATUS, 6, restarted, transport="udp", timeout_s=_LIMIT_S, source=own)
        return own

    def connect_4(self, address: str) -> bool:
        connection = self._tcp[f"{address} 4"] = socket.create_connection((address, 2049), timeout=_LIMIT_S)

        def compound(operation: bytes) -> XdrReader:
            self._xid += 1
            arguments = opaque(b"") + uint(0) + uint(1) + operation
            call = oncrpc.encode_call(
                self._xid, RpcService("nfs", oncrpc.NFS, 4), 1, arguments, self._credential
            )
            connection.sendall(oncrpc.record(call))
            reply = oncrpc.decode_reply(
                self._xid, oncrpc.read_record(connection, time.monotonic() + _LIMIT_S)
            )
            assert reply is not None
            _expect(reply)
            reply.read(16)
            return reply

        no_callback = uint(0) + opaque(b"tcp") + opaque(b"0.0.0.0.0.0") + uint(0)
        setclientid, confirm = uint(35), uint(36)
        reply = compound(setclientid + b"verifier" + opaque(self._machine.encode()) + no_callback)
        compound(confirm + reply.read(16))
        return True

    def find_lock_port(self, address: str) -> int:
        self._lock_port = oncrpc.port_of(address, _LOCKS, self._protocol, timeout_s=_LIMIT_S)
        return self._lock_port

    def use_privileged_ports(self) -> None:
        self._source = "0.0.0.0"

    def over(self, protocol: str) -> str:
        self._protocol = protocol
        return protocol

    def notices(self) -> list[tuple[str, int, str]]:
        found = []
        try:
            found.append(self._notices.get(timeout=30))
            while True:
                found.append(self._notices.get_nowait())
        except queue.Empty:
            return found

    # -- calls -------------------------------------------------------------------------------

    def forget_notices(self) -> bool:
        while not self._notices.empty():
            self._notices.get()
        return True

    def _nfs(self, address: str, procedure: int, arguments: bytes) -> XdrReader:
        reply = oncrpc.call(
            address,
            _NFS,
            procedure,
            arguments,
            timeout_s=_LIMIT_S,
            source=self._source,
            credential=self._credential,
        )
        _expect(reply)
        return reply

    def _lock(self, handle: str, offset: int, length: int) -> bytes:
        who = opaque(self._machine.encode()) + opaque(bytes.fromhex(handle)) + opaque(b"owner") + uint(7)
        return who + offset.to_bytes(8, "big") + length.to_bytes(8, "big")

    def _nlm(self, address: str, procedure: int, arguments: bytes) -> str:
        """As kernels do it: one UDP socket for all servers, or one TCP connection to each."""
        self._xid += 1
        message = oncrpc.encode_call(self._xid, _LOCKS, procedure, arguments, self._credential)
        reply = (
            self._over_udp(address, message) if self._protocol == "udp" else self._over_tcp(address, message)
        )
        reply.opaque()
        return _STATES[reply.uint()]

    def _over_udp(self, address: str, message: bytes) -> XdrReader:
        deadline_s = time.monotonic() + _LIMIT_S
        while time.monotonic() < deadline_s:
            self._udp.sendto(message, (address, self._lock_port))
            self._udp.settimeout(0.2)
            try:
                while True:
                    data, sender = self._udp.recvfrom(1 << 16)
                    reply = oncrpc.decode_reply(self._xid, data)
                    if reply is not None and sender[0] == address:
                        return reply
            except TimeoutError:
                continue
        raise ServiceError(f"no answer from the lock manager at '{address}' by udp")

    def _over_tcp(self, address: str, message: bytes) -> XdrReader:
        deadline_s = time.monotonic() + _LIMIT_S
        while time.monotonic() < deadline_s:
            try:
                if address not in self._tcp:
                    self._tcp[address] = socket.create_connection((address, self._lock_port), timeout=1)
                connection = self._tcp[address]
                connection.sendall(oncrpc.record(message))
                reply = oncrpc.decode_reply(self._xid, oncrpc.read_record(connection, time.monotonic() + 1))
            except (OSError, ServiceError):
                if address in self._tcp:
                    self._tcp.pop(address).close()
                continue
            if reply is not None:
                return reply
        raise ServiceError(f"no answer from the lock manager at '{address}' by tcp")

    # -- the other services of a client's host ------------------------------------------------------

    def serve(self) -> None:
        """Answer calls of the port mapper, the status monitor and the lock manager."""
        CallbackServer("0.0.0.0", self._notices.put, self._granted.put)


def _expect(reply: XdrReader) -> None:
    status = reply.uint()
    if status != 0:
        raise ServiceError(f"NFS status {status}")


def _skip_change(reply: XdrReader) -> None:
    """Skip a reply's attributes of the file before and after."""
    if reply.uint():
        reply.read(24)
    if reply.uint():
        reply.read(84)


def main() -> None:
    """Take commands until standard input ends."""
    client = Client(sys.argv[1])
    client.serve()
    print(json.dumps("ready"), flush=True)
    for line in sys.stdin:
        verb, *arguments = json.loads(line)
        answer: Any
        try:
            answer = getattr(client, verb)(*arguments)
        except (ServiceError, OSError) as error:
            answer = {"error": str(error)}
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    main()
