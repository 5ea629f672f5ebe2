# SPDX-License-Identifier: GPL-3.0-or-later
"""A client waits for a drain until its present deadline, which an administrator may have moved."""

from __future__ import annotations

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import grpc
import pytest

from ctdbpy.admin.commands.answers import Done, format_timestamp
from ctdbpy.admin.commands.drains import Drain, DrainList
from ctdbpy.admin.remote.blocking import Client
from ctdbpy.admin.remote.messages import PACKAGE, encode_answer
from ctdbpy.errors import ClientError


@contextmanager
def serving(tmp_path, *drains):
    """Yields a client, and the requests to drain. The first gets no answer."""
    requests, has_ended = [], threading.Event()

    def drain(request, _context):
        requests.append(request)
        if len(requests) == 1:
            has_ended.wait()
        return encode_answer(Done("drained")).SerializeToString()

    def list_(_request, _context):
        return encode_answer(DrainList(drains)).SerializeToString()

    handlers = [
        grpc.method_handlers_generic_handler(
            f"{PACKAGE}.{service}", {name: grpc.unary_unary_rpc_method_handler(function)}
        )
        for service, name, function in (("Nodes", "Drain", drain), ("Drains", "List", list_))
    ]
    with ThreadPoolExecutor(2) as pool:
        server = grpc.server(pool, handlers)
        server.add_insecure_port(f"unix:{tmp_path}/api")
        server.start()
        try:
            with closing(Client(f"unix:{tmp_path}/api", limit_s=1)) as client:
                yield client, requests
        finally:
            has_ended.set()
            server.stop(None).wait()


def waiting(node, left_s):
    return Drain(node, "clients", "", "", "", format_timestamp(round((time.time() + left_s) * 1e6)))


def test_the_same_request_is_repeated_for_an_extended_drain(tmp_path):
    with serving(tmp_path, waiting(1, 600)) as (client, requests):
        assert client.nodes.drain(node=1, clients_limit_s=0).done == "drained"
    first, second = requests
    assert first == second


def test_an_overdue_drain_times_out_whatever_other_nodes_do(tmp_path):
    with serving(tmp_path, waiting(0, 600), waiting(1, -60)) as (client, requests):
        with pytest.raises(ClientError, match="time is up"):
            client.nodes.drain(node=1, clients_limit_s=0)
        assert len(requests) <= 1
