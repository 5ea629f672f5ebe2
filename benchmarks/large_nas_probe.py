# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs on a node for `large_nas`: times commands as the API runs them. Arguments: a share, and the rounds."""

from __future__ import annotations

import json
import os
import statistics
import sys
import time
from typing import Any

from ctdbpy.admin.commands import clients, cluster, shares, summary, usage, users
from ctdbpy.admin.commands.answers import to_json_data, with_names
from ctdbpy.admin.commands.definition import Command
from ctdbpy.client.connection import DEFAULT_SOCKET, Connection
from ctdbpy.client.names import node_names
from ctdbpy.client.nodes import Cluster

#: Longer than a node trusts its last reading of Samba's configuration for a change.
PAUSE_S = 6


def run(command: Command, arguments: dict[str, Any]) -> tuple[Any, float, float]:
    """The answer, the time until it is JSON, and the CPU time of this process."""
    began_s, cpu_s = time.monotonic(), time.process_time()
    with Connection(os.environ.get("CTDB_SOCKET", DEFAULT_SOCKET)) as connection:
        answer = to_json_data(with_names(command(Cluster(connection), **arguments), node_names(connection)))
    json.dumps(answer)
    return answer, time.monotonic() - began_s, time.process_time() - cpu_s


def main() -> None:
    share, rounds = sys.argv[1], int(sys.argv[2])
    questions: list[tuple[Command, dict[str, Any], str]] = [
        (shares.list_, {}, "shares"),
        (shares.show, {"share": share}, "clients"),
        (users.list_, {}, "users"),
        (users.list_groups, {}, "groups"),
        (clients.list_, {"limit": clients.LIMIT_MAX}, "clients"),
        (summary.overview, {}, "shares"),
        (usage.history, {}, "samples"),
        (cluster.status, {}, "nodes"),
    ]
    results: list[list[tuple[Any, float, float]]] = [[] for _ in questions]
    for _ in range(rounds):
        time.sleep(PAUSE_S)
        for found, (command, arguments, _field) in zip(results, questions, strict=True):
            found.append(run(command, arguments))
    rows = []
    for found, (command, _arguments, field) in zip(results, questions, strict=True):
        answers, times_s, cpus_s = zip(*found, strict=True)
        name = f"{command.__module__.rpartition('.')[2]}.{command.__name__}"
        median_s, cpu_ms = statistics.median(times_s), 1000 * statistics.median(cpus_s)
        rows.append((name, len(answers[-1][field]), median_s, max(times_s), cpu_ms))
    print(json.dumps(rows))


if __name__ == "__main__":
    main()
