# SPDX-License-Identifier: GPL-3.0-or-later
"""The throughput, the clients and the space over time, from the samples that each node keeps."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from ctdbpy.admin.commands.answers import Answer, format_timestamp
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.client.targets import nodes_of
from ctdbpy.errors import InvalidArgument
from ctdbpy.runtime.node_actions import ask_nodes
from ctdbpy.usage.samples import INTERVAL_S, MINUTES_KEPT, Sample, combine, to_point
from ctdbpy.usage.subject import READ_SAMPLES

HOURS_MAX: Final = MINUTES_KEPT // 60
_TIMEOUT_S: Final = 4.0


@dataclass(frozen=True, slots=True)
class UsageSample(Answer):
    """The whole cluster during the step that ends at `at`.

    Attributes:
        read_bytes_per_s: The mean of what SMB, NFS and iSCSI clients have got, with the headers of their
            protocols. `write_bytes_per_s` is the other direction.
        clients: The most connections of such clients at a full minute.
        used_bytes: Of the file systems of all shares, exports and LUNs, each counted once. It includes what
            is reserved for root.
    """

    at: str
    read_bytes_per_s: int | None
    write_bytes_per_s: int | None
    clients: int | None
    used_bytes: int | None
    size_bytes: int | None


@dataclass(frozen=True, slots=True)
class NodeUsage(Answer):
    """A node's newest sample, of the minute that ends at `at`. A node without one has only its number."""

    node: int
    name: str | None = None
    at: str | None = None
    clients: int | None = None
    read_bytes_per_s: int | None = None
    write_bytes_per_s: int | None = None


@dataclass(frozen=True, slots=True)
class UsageHistory(Answer):
    """Up to about 300 samples, the oldest first. A time without samples is left out.

    Attributes:
        nodes: Those that have answered. `warnings` name the others, whose clients the samples lack.
    """

    samples: tuple[UsageSample, ...]
    nodes: tuple[NodeUsage, ...]
    step_s: int
    warnings: tuple[str, ...] = ()


@command("Usage", Role.VIEW)
def history(cluster: Cluster, *, hours: int = 24) -> UsageHistory:
    """Show the throughput, the clients and the used space over time.

    Args:
        hours: How far to look back. The nodes keep a week.
    """
    if not 1 <= hours <= HOURS_MAX:
        raise InvalidArgument(f"cannot look back {hours} hours: give 1 to {HOURS_MAX}")
    connection = cluster.connection
    nodes = nodes_of(connection)
    linked = connected(nodes)
    timeout_s = min(_TIMEOUT_S, connection.timeout_s)
    results, errors = ask_nodes(connection, linked, READ_SAMPLES.name, {"minutes": 60 * hours}, timeout_s)
    errors |= {each.pnn: "it is disconnected" for each in nodes if each.pnn not in linked}

    # A later release may add fields.
    by_node = {pnn: [Sample(*row[: len(Sample._fields)]) for row in rows] for pnn, rows in results.items()}
    points, step = combine(by_node.values())
    samples = tuple(
        UsageSample(
            _format_minute(each.minute),
            each.read_bytes_per_s,
            each.write_bytes_per_s,
            each.clients,
            each.used_bytes,
            each.size_bytes,
        )
        for each in points
    )
    return UsageHistory(
        samples=samples,
        nodes=tuple(_newest(pnn, by_node[pnn]) for pnn in sorted(by_node)),
        step_s=step * INTERVAL_S,
        warnings=tuple(f"the samples of node {pnn} are missing: {errors[pnn]}" for pnn in sorted(errors)),
    )


def _newest(pnn: int, samples: list[Sample]) -> NodeUsage:
    if not samples:
        return NodeUsage(pnn)
    point = to_point(samples[-1].minute, [samples[-1:]])
    return NodeUsage(
        node=pnn,
        at=_format_minute(point.minute),
        clients=point.clients,
        read_bytes_per_s=point.read_bytes_per_s,
        write_bytes_per_s=point.write_bytes_per_s,
    )


def _format_minute(minute: int) -> str:
    return format_timestamp(minute * INTERVAL_S * 1_000_000)
