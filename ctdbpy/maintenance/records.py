# SPDX-License-Identifier: GPL-3.0-or-later
"""Begins and ends the planned maintenance of a node. `ctdbpy.client.maintenance` reads the records."""

from __future__ import annotations

import os
import pwd
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict

from ctdbpy.client.addresses import forwarding_nodes
from ctdbpy.client.connection import Connection
from ctdbpy.client.maintenance import OUT_OF_SERVICE, find_record
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.client.presence import may_exist
from ctdbpy.errors import ClientError
from ctdbpy.maintenance.subject import BEGIN_MAINTENANCE, END_MAINTENANCE, EXPECT_DRAIN
from ctdbpy.wire.constants import UNKNOWN_PNN
from ctdbpy.wire.controls import Control
from ctdbpy.wire.maintenance import DATABASE, DrainTerms


def begin(connection: Connection, pnn: int, reason: str, by: str, terms: DrainTerms | None = None) -> None:
    """Record why a node leaves service. `by` defaults to the user of this process. Raises ClientError.

    The terms are recorded only if an active node's release knows them.
    """
    # Imported here because they load libtdb, which most commands do not need.
    from ctdbpy.runtime.node_actions import run_on_node

    by = by or _user_name()
    able = forwarding_nodes(connection)

    def write(writer: int) -> None:
        if terms and writer in able:
            run_on_node(
                connection, writer, BEGIN_MAINTENANCE, node=pnn, reason=reason, by=by, terms=asdict(terms)
            )
        else:
            run_on_node(connection, writer, BEGIN_MAINTENANCE, node=pnn, reason=reason, by=by)

    _on_active_node(connection, f"record the maintenance of node {pnn}", write, preferred=able)


@contextmanager
def draining(connection: Connection, pnn: int, *, force: bool) -> Iterator[None]:
    """If this process is interrupted or dies within the block, a node that it has disabled drains itself."""
    from ctdbpy.runtime.node_actions import run_on_nodes

    def expect(process: list[int] | None) -> bool:
        return bool(run_on_nodes(connection, [pnn], EXPECT_DRAIN, process=process, force=force)[0])

    goes_on = expect([connection.pnn, os.getpid()])
    try:
        yield
    except KeyboardInterrupt:
        # The connection may be in the middle of a packet, so the node's flags are not asked for.
        then = "it goes on with the drain by itself" if goes_on else "it stays so"
        raise ClientError(
            f"interrupted; if node {pnn} is disabled already, {then}: 'ctdbctl node resume {pnn}' undoes that"
        ) from None
    except ClientError:
        with suppress(ClientError):
            expect(None)
        raise
    expect(None)


def end(connection: Connection, pnn: int) -> None:
    """Delete a node's record, unless the node is still stopped or disabled. Raises ClientError."""
    if not may_exist(connection, DATABASE):
        return
    node = connection.ask(Control.GET_NODEMAP, destnode=pnn).nodes[pnn]
    if node.flags & OUT_OF_SERVICE:
        return
    try:
        # Also if this node's copy has no record: the copy may be stale.
        delete(connection, pnn)
    except ClientError:
        if find_record(connection, node):
            raise


def delete(connection: Connection, pnn: int) -> None:
    """Delete a node's record, whatever its state. Raises ClientError."""
    from ctdbpy.runtime.node_actions import run_on_node

    if may_exist(connection, DATABASE):
        _on_active_node(
            connection,
            f"end the maintenance of node {pnn}",
            lambda writer: run_on_node(connection, writer, END_MAINTENANCE, node=pnn),
        )


def _on_active_node(
    connection: Connection, what: str, write: Callable[[int], None], preferred: Collection[int] = ()
) -> None:
    """Try the active nodes in turn, because some may run an older release."""
    failures = []
    if connection.try_ask(Control.GET_LEADER) != UNKNOWN_PNN:
        writers = active(Cluster(connection).nodes())
        for pnn in sorted(writers, key=lambda each: (each not in preferred, each != connection.pnn)):
            try:
                return write(pnn)
            except ClientError as error:
                failures.append(str(error))
    raise ClientError(f"cannot {what}: {failures[0] if failures else 'no node leads'}")


def _user_name() -> str:
    try:
        return os.environ.get("SUDO_USER") or pwd.getpwuid(os.getuid()).pw_name
    except KeyError:
        return f"uid {os.getuid()}"
