# SPDX-License-Identifier: GPL-3.0-or-later
"""All tests, in their order."""

from __future__ import annotations

from typing import Final

from ctdbpy.errors import ClientError
from ctdbpy.qualify.checks import attributes, data, failover, hints, locks, names, network, nodes, places
from ctdbpy.qualify.stage import Test

#: If this test fails, the file system is not tested further.
FIRST: Final = places.TESTS[0].name

#: Groups of tests that do not need one file system on all nodes.
APART: Final = ("nodes", "network")

TESTS: Final[tuple[Test, ...]] = (
    *places.TESTS,
    *nodes.TESTS,
    *network.TESTS,
    *locks.TESTS,
    *data.TESTS,
    *names.TESTS,
    *attributes.TESTS,
    *hints.TESTS,
    failover.TEST,
)


def select(wanted: tuple[str, ...]) -> list[Test]:
    """The tests with these names, or in these groups ("locks"); all for (). Raises ClientError."""
    for each in wanted:
        if not any(_is_in(test, each) for test in TESTS):
            groups = ", ".join(dict.fromkeys(test.name.partition(".")[0] for test in TESTS))
            raise ClientError(f"there is no test '{each}'; the groups are {groups}")
    return [test for test in TESTS if not wanted or any(_is_in(test, each) for each in wanted)]


def _is_in(test: Test, wanted: str) -> bool:
    return test.name == wanted or test.name.startswith(f"{wanted}.")
