# SPDX-License-Identifier: GPL-3.0-or-later
"""The space below shares and exports: its usage for their lists, and their quotas."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from ctdbpy.client.nodes import Cluster
from ctdbpy.config.parsing.quantities import parse_quantity
from ctdbpy.config.parsing.values import InvalidValue
from ctdbpy.errors import ClientError, InvalidArgument
from ctdbpy.runtime.node_actions import run_on_node
from ctdbpy.servers.storage import space
from ctdbpy.servers.storage.subject import MEASURE_SPACE


@dataclass(frozen=True, slots=True)
class Usage:
    """The file system of a directory."""

    size_bytes: int | None = None
    free_bytes: int | None = None
    error: str = ""
    write_error: str = ""
    is_full: bool = False

    def problem(self, *, is_read_only: bool) -> str:
        """What keeps clients from using a share or export of it, or ""."""
        return self.error or ("" if is_read_only else self.write_error)


def measure(cluster: Cluster, pnn: int, directories: Iterable[str]) -> dict[str, Usage]:
    """The usage by directory. A file system that hangs gives errors in the result, not an exception."""
    paths = sorted(set(directories))
    try:
        results = run_on_node(cluster.connection, pnn, MEASURE_SPACE, paths=paths) if paths else []
    except ClientError as error:
        return dict.fromkeys(paths, Usage(error=f"free space is unknown: {error}"))
    return {path: _to_usage(each) for path, each in zip(paths, results, strict=True)}


def parse_quota(text: str) -> int:
    """0 for 'off'. Raises InvalidArgument."""
    try:
        return 0 if text.lower() in ("", "off") else parse_quantity(text, "bytes", multiple_of=1)
    except InvalidValue as error:
        raise InvalidArgument(f"cannot use the quota {text!r}: {error}") from None


def _to_usage(measured: space.Space) -> Usage:
    error = measured["error"]
    if "unmounted" in measured:
        error = space.describe_unmounted(measured["unmounted"])
    if error:
        return Usage(error=f"cannot reach its directory: {error}")
    return Usage(
        measured["size_bytes"],
        measured["free_bytes"],
        write_error=space.write_error(measured),
        is_full=measured["used_percent"] == 100,
    )
