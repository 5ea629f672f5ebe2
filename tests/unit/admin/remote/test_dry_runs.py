# SPDX-License-Identifier: GPL-3.0-or-later
"""Protobuf ignores unknown fields, so an older server would take a dry run for the change itself."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import grpc
import pytest

from ctdbpy.admin.remote.blocking import Client
from ctdbpy.admin.remote.messages import PACKAGE
from ctdbpy.errors import ClientError


def test_a_server_without_dry_runs_does_not_get_one(tmp_path):
    requests = []

    def revoke(request, _context):
        requests.append(request)
        return b""

    methods = {"Revoke": grpc.unary_unary_rpc_method_handler(revoke)}
    with ThreadPoolExecutor(1) as pool:
        server = grpc.server(pool, [grpc.method_handlers_generic_handler(f"{PACKAGE}.Shares", methods)])
        server.add_insecure_port(f"unix:{tmp_path}/api")
        server.start()
        try:
            with closing(Client(f"unix:{tmp_path}/api")) as client:
                with pytest.raises(ClientError, match="older release"):
                    client.shares.revoke(share="docs", account="nina", dry_run=True)
                assert not requests
                client.shares.revoke(share="docs", account="nina")
                assert requests
        finally:
            server.stop(None).wait()


def test_a_drain_may_take_its_deadline_and_an_older_server_gets_none_that_must_not_cut(tmp_path):
    timeouts_s = []

    def drain(_request, context):
        timeouts_s.append(context.time_remaining())
        return b""

    methods = {"Drain": grpc.unary_unary_rpc_method_handler(drain)}
    with ThreadPoolExecutor(1) as pool:
        server = grpc.server(pool, [grpc.method_handlers_generic_handler(f"{PACKAGE}.Nodes", methods)])
        server.add_insecure_port(f"unix:{tmp_path}/api")
        server.start()
        try:
            with closing(Client(f"unix:{tmp_path}/api")) as client:
                with pytest.raises(ClientError, match="older release"):
                    client.nodes.drain(node=1, give_up=True)
                client.nodes.drain(node=1, clients_limit_s=3600)
        finally:
            server.stop(None).wait()
    assert len(timeouts_s) == 1 and timeouts_s[0] > 3600
