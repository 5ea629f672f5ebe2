# SPDX-License-Identifier: GPL-3.0-or-later
"""The lock manager of a node behind a router."""

from __future__ import annotations

import socket
from contextlib import suppress

import pytest

from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.net.rpc import oncrpc
from ctdbpy.servers.nfs.locking.refusal import RefusingLockManager, answer
from ctdbpy.wire.xdr import opaque

TEST, LOCK, CANCEL, UNLOCK, NM_LOCK = 1, 2, 3, 4, 22
GRANTED, DENIED_NOLOCKS = 0, 2


@pytest.fixture(scope="module")
def service():
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    RefusingLockManager(port).listen([4])
    return oncrpc.RpcService("the lock manager", oncrpc.LOCK_MANAGER, 4, port)


@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_no_lock_is_granted_and_each_is_released(service, transport):
    statuses = []
    for procedure in (TEST, LOCK, NM_LOCK, CANCEL, UNLOCK):
        # Not the host's first address: the reply has to come from the one that was called.
        reply = oncrpc.call(
            "127.0.0.2", service, procedure, opaque(b"cookie"), transport=transport, timeout_s=5
        )
        assert reply.opaque() == b"cookie"
        statuses.append(reply.uint())
    assert statuses == [DENIED_NOLOCKS] * 3 + [GRANTED] * 2


def test_a_port_in_use_is_an_error(service):
    with pytest.raises(ServiceError, match="cannot refuse NFSv3 locks at port"):
        RefusingLockManager(service.port).listen([4])


def test_a_call_that_is_cut_short_raises_only_our_errors(service):
    call = oncrpc.encode_call(1, service, LOCK, opaque(b"cookie"), oncrpc.unix_credential())
    for size in range(len(call)):
        with suppress(CtdbpyError):
            pytest.fail(f"{size} bytes got the answer {answer(call[:size])!r}")
