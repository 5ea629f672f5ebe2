# SPDX-License-Identifier: GPL-3.0-or-later
"""What the NFS hand-over learns from a real daemon."""

from __future__ import annotations

import gc

import pytest

from ctdbpy.servers.nfs.handover.daemon_link import DaemonLink
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.controls import Control
from ctdbpy.wire.srvids import SRVID_NFS_PORT
from tests.unit.daemon.conftest import wait_until


# The link's sockets stay open until the hand-over's process ends.
@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_the_agent_knows_whether_its_node_is_in_recovery(daemon):
    """Until a recovery is done, the node's copy of the database may lack a grace period."""
    seen = []
    link = DaemonLink(daemon.socket, seen.append, on_change=lambda: None)

    def is_recovering():
        link.poll()
        return seen[-1].is_recovering

    assert not is_recovering()
    with daemon.connect() as connection:
        connection.ask(Control.STOP_NODE)
        wait_until(is_recovering, "the stopped node is in recovery")
        connection.ask(Control.CONTINUE_NODE)
        wait_until(lambda: not is_recovering(), "the recovery is done")
    link = None
    gc.collect()


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_the_daemon_is_told_the_port_of_the_server(daemon):
    link = DaemonLink(daemon.socket, lambda _input: None, on_change=lambda: None)
    with daemon.connect() as connection:
        connection.listen(SRVID_NFS_PORT)
        link.send_nfs_port(20490)
        assert U32.unpack(connection.message_to(SRVID_NFS_PORT, timeout_s=5).data) == 20490
    link = None
    gc.collect()
