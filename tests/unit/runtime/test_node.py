# SPDX-License-Identifier: GPL-3.0-or-later
"""A node's options, and the messages about wrong ones."""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.errors import ServiceError
from ctdbpy.runtime.node import Node


def make_node(**options: str) -> Node:
    return Node.from_environment({"CTDB_BASE": "/etc/ctdb", **options})


def test_options_have_defaults() -> None:
    bare = make_node(EMPTY="")
    assert bare.option("EMPTY", "so") == "so"
    assert bare.option_list("NONE", "a b") == ("a", "b")
    assert bare.option_bool("NONE", default=True)
    assert bare.option_int("NONE", 7) == 7


def test_options_are_read() -> None:
    given = make_node(WORDS=" a  b ", FLAG="No", NUMBER="5")
    assert given.option_list("WORDS") == ("a", "b")
    assert not given.option_bool("FLAG", default=True)
    assert given.option_int("NUMBER", 7) == 5


@pytest.mark.parametrize(
    ("value", "rule"), [("x", "a whole number from 1 to 9"), ("0", "from 1 to 9"), ("10", "from 1 to 9")]
)
def test_a_wrong_number_is_reported_in_one_line(value: str, rule: str) -> None:
    with pytest.raises(ServiceError, match=f"cannot use N='{value}' of '/etc/ctdb/script.options': .*{rule}"):
        make_node(N=value).option_int("N", 3, minimum=1, maximum=9)


def test_a_wrong_flag_is_reported_in_one_line() -> None:
    with pytest.raises(ServiceError, match=r"cannot use F='maybe' .*'yes' or 'no'"):
        make_node(F="maybe").option_bool("F", default=True)


def test_in_test_mode_the_state_is_not_the_hosts(tmp_path):
    environ = {"CTDB_BASE": str(tmp_path)}
    assert Node.from_environment(environ).state == Path("/var/lib/ctdb/scripts")
    environ["CTDB_TEST_MODE"] = "1"
    assert Node.from_environment(environ).state == tmp_path / "var/scripts"
