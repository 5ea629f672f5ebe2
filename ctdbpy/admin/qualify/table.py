# SPDX-License-Identifier: GPL-3.0-or-later
"""All tests, in their order."""

from __future__ import annotations

from typing import Final

from ctdbpy.admin.qualify.checks import (
    attributes,
    data,
    failover,
    leases_notify,
    locks,
    names,
    network,
    nfs,
    nodes,
    shared_paths,
)
from ctdbpy.admin.qualify.context import Test
from ctdbpy.errors import ClientError

#: If this test fails, the file system is not tested further.
PREREQUISITE: Final = shared_paths.TESTS[0].name

#: Groups of tests that do not need one file system on all nodes.
INDEPENDENT_GROUPS: Final = ("nodes", "network")

TESTS: Final[tuple[Test, ...]] = (
    *shared_paths.TESTS,
    *nodes.TESTS,
    *network.TESTS,
    *locks.TESTS,
    *data.TESTS,
    *names.TESTS,
    *attributes.TESTS,
    *leases_notify.TESTS,
    nfs.TEST,
    failover.TEST,
)


def select(selectors: tuple[str, ...]) -> list[Test]:
    """The tests with these names, or in these groups ("locks"); all for (). Raises ClientError."""
    for each in selectors:
        if not any(_matches(test, each) for test in TESTS):
            groups = ", ".join(dict.fromkeys(test.name.partition(".")[0] for test in TESTS))
            raise ClientError(f"there is no test '{each}'; the groups are {groups}")
    return [test for test in TESTS if not selectors or any(_matches(test, each) for each in selectors)]


def _matches(test: Test, selector: str) -> bool:
    return test.name == selector or test.name.startswith(f"{selector}.")
