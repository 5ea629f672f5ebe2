# SPDX-License-Identifier: GPL-3.0-or-later
"""A class with `@immutable` behaves as one with `@dataclass(frozen=True, slots=True)`."""

from __future__ import annotations

import pickle
import pprint
import subprocess
import sys
from dataclasses import FrozenInstanceError, asdict, dataclass, field, replace
from pathlib import Path
from typing import ClassVar

import pytest

import ctdbpy
from ctdbpy.values import immutable


@immutable
class Nothing:
    pass


@immutable
class Node:
    SIZE: ClassVar[int] = 4

    pnn: int


@immutable
class Named(Node):
    name: str = "nameless"


@dataclass(frozen=True, slots=True)
class Usual:
    pnn: int
    name: str = "nameless"


def test_fields_are_given_by_place_by_name_or_by_default() -> None:
    assert asdict(Named(1)) == {"pnn": 1, "name": "nameless"}
    assert Named(1, "a") == Named(name="a", pnn=1) == replace(Named(1), name="a")
    with pytest.raises(TypeError, match=r"Named.__init__\(\) missing .* 'pnn'"):
        Named()  # type: ignore[call-arg]


def test_text_and_hash_are_those_of_a_dataclass() -> None:
    assert repr(Named(1)) == repr(Usual(1)).replace("Usual", "Named")
    assert hash(Named(1)) == hash(Usual(1))
    assert (hash(Node(1)), hash(Nothing())) == (hash((1,)), hash(()))


def test_values_are_equal_only_with_the_same_class_and_fields() -> None:
    assert Nothing() == Nothing()
    assert Named(1) not in (Named(2), Named(1, "a"), Node(1), Usual(1), (1, "nameless"))


def test_a_value_cannot_be_changed() -> None:
    with pytest.raises(FrozenInstanceError):
        Named(1).pnn = 2  # type: ignore[misc]
    with pytest.raises(FrozenInstanceError):
        del Named(1).name
    assert not hasattr(Named(1), "__dict__")


def test_a_value_can_be_matched_and_pickled() -> None:
    match pickle.loads(pickle.dumps(Named(1, "a"))):
        case Named(1, "a"):
            return
    pytest.fail("no match")


@pytest.mark.parametrize(
    "body",
    [
        {"__annotations__": {"nodes": "list[int]"}, "nodes": field(default_factory=list)},
        {"__annotations__": {"one": "int", "two": "int"}, "one": 1},
        {"__annotations__": {"nodes": "list[int]"}, "nodes": []},
        {"__post_init__": lambda self: None},
    ],
)
def test_a_class_that_needs_more_is_refused(body: dict[str, object]) -> None:
    with pytest.raises(TypeError):
        immutable(type("Refused", (), body))


def test_a_value_works_with_pprint_and_copy_replace() -> None:
    assert pprint.pformat(Named(1), width=5) == repr(Named(1))
    assert Named(1).__replace__(name="a") == Named(1, "a")  # type: ignore[attr-defined]


def test_a_class_keeps_its_own_methods() -> None:
    @immutable
    class Secret:
        word: str

        def __repr__(self) -> str:
            return "Secret(…)"

    assert repr(Secret("sesame")) == "Secret(…)"


def test_a_base_that_is_a_dataclass_is_refused() -> None:
    with pytest.raises(TypeError, match="as Usual has it"):
        immutable(type("Refused", (Usual,), {}))


@pytest.mark.parametrize("helper", ["guard.__main__", "host.address_helper", "store.fork_server"])
def test_helpers_start_without_slow_modules(helper: str) -> None:
    program = f"import ctdbpy.{helper}, sys; print(*{{'dataclasses', 'pathlib'}} & sys.modules.keys())"
    environ = {"PYTHONPATH": str(Path(ctdbpy.__path__[0]).parent)}
    assert subprocess.check_output([sys.executable, "-S", "-c", program], env=environ).split() == []
