# SPDX-License-Identifier: GPL-3.0-or-later
"""The fencer's entry point. Its argument is the descriptor of a stream socket to the daemon.

Everything that needs files, modules or more memory happens before the loop begins: reading secrets, opening
sockets, loading OpenSSL.
"""

from __future__ import annotations

import functools
import hmac
import os
import signal
import sys
from collections.abc import Callable

from ctdbpy.daemon.helpers.fencer.ciphers import BLOCK_BYTES, AesCbc
from ctdbpy.daemon.helpers.fencer.devices import NetworkDevice
from ctdbpy.daemon.helpers.fencer.handshake import receive
from ctdbpy.daemon.helpers.fencer.ipc import FencerHello, LogLine
from ctdbpy.daemon.helpers.fencer.loop import FencerLoop
from ctdbpy.daemon.helpers.fencer.memory import reserve
from ctdbpy.errors import HostError
from ctdbpy.host.process.realtime import URGENT, lock_memory, raise_priority, set_io_flusher


def main(descriptor: int) -> int:
    """Serve the daemon until it ends."""
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    received = receive(descriptor, 3)
    if received is None:
        return 0
    daemon, hello, _other_fds = received
    assert isinstance(hello, FencerHello)
    cipher: Callable[[], AesCbc] = functools.cache(AesCbc)
    devices = [NetworkDevice(device, cipher) for device in hello.devices]
    if any(device.kind == "ipmi" for device in hello.devices):
        _warm_up(cipher)
    loop = FencerLoop(daemon, devices)
    reserve()
    if hello.realtime:
        for outcome in (lock_memory(), raise_priority(URGENT), set_io_flusher()):
            daemon.send(LogLine(outcome.succeeded, outcome.text))
    loop.run()
    return 0


def _warm_up(cipher: Callable[[], AesCbc]) -> None:
    """Let OpenSSL load what it needs."""
    try:
        block = bytes(BLOCK_BYTES)
        cipher().decrypt(block, block, cipher().encrypt(block, block, block))
    except HostError:
        # The first request reports the error.
        return
    for digest in ("sha1", "sha256"):
        hmac.digest(block, block, digest)


if __name__ == "__main__":
    # Exit without the interpreter's clean-up: there is nothing left to write.
    os._exit(main(int(sys.argv[1])))
