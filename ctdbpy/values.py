# SPDX-License-Identifier: GPL-3.0-or-later
"""`@immutable`: a frozen dataclass with slots that is quick to define.

`dataclass` compiles six methods for each class. For the daemon's three hundred classes, that takes as long as
all the rest of its imports. Here only `__init__` is compiled, once for each number of fields.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from dataclasses import MISSING, Field, FrozenInstanceError, dataclass, fields
from functools import cache
from operator import attrgetter
from types import FunctionType
from typing import Any, NoReturn, TypeVar, dataclass_transform

_T = TypeVar("_T")


@dataclass_transform(frozen_default=True)
def immutable(cls: type[_T]) -> type[_T]:
    """As `dataclass(frozen=True, slots=True)`, for classes without `field()` and `__post_init__`."""
    if hasattr(cls, "__post_init__") or any(isinstance(each, Field) for each in vars(cls).values()):
        raise TypeError(f"{cls.__name__} needs @dataclass")
    # Without a docstring, `dataclass` would work one out.
    cls.__doc__ = cls.__doc__ or cls.__name__
    made: Any = dataclass(cls, slots=True, init=False, repr=False, eq=False)
    found = fields(made)
    values = _getter([each.name for each in found])

    def equals(self: object, other: object) -> Any:
        return values(self) == values(other) if type(other) is type(self) else NotImplemented

    methods = {
        "__init__": _initializer(made, found),
        "__eq__": equals,
        "__hash__": lambda self: hash(values(self)),
        "__reduce__": lambda self: (type(self), values(self)),
        "__repr__": _text,
        "__setattr__": _refuse,
        "__delattr__": _refuse,
    }
    for name, method in methods.items():
        if name not in vars(made):
            setattr(made, name, method)
    result: type[_T] = made
    return result


def _getter(names: Sequence[str]) -> Callable[[object], tuple[Any, ...]]:
    if len(names) > 1:
        return attrgetter(*names)
    return lambda self: (getattr(self, names[0]),) if names else ()


def _initializer(cls: type, found: Sequence[Field[Any]]) -> FunctionType:
    """The template for so many fields, with the names and defaults of these."""
    template = _template(len(found))(*(getattr(cls, each.name).__set__ for each in found))
    code = template.__code__.replace(co_varnames=("self", *(each.name for each in found)))
    defaults = tuple(each.default for each in found if each.default is not MISSING)
    if any(each.default is MISSING for each in found[len(found) - len(defaults) :]):
        raise TypeError(f"{cls.__name__} has a field without a default after one with a default")
    made = FunctionType(code, vars(sys.modules[cls.__module__]), "__init__", defaults, template.__closure__)
    made.__qualname__ = f"{cls.__qualname__}.__init__"
    made.__annotations__ = {each.name: each.type for each in found}
    return made


@cache
def _template(count: int) -> Callable[..., FunctionType]:
    """A function that takes the setters of so many slots, and returns an `__init__` that calls them."""
    setters, values = (", ".join(f"{word}{number}" for number in range(count)) for word in ("set", "value"))
    calls = "; ".join(f"set{number}(self, value{number})" for number in range(count)) or "pass"
    names: dict[str, Any] = {}
    exec(f"def make({setters}):\n def __init__(self, {values}): {calls}\n return __init__", names)
    make: Callable[..., FunctionType] = names["make"]
    return make


def _text(self: Any) -> str:
    shown = ", ".join(f"{each.name}={getattr(self, each.name)!r}" for each in fields(self))
    return f"{type(self).__qualname__}({shown})"


def _refuse(_self: object, name: str, *_value: object) -> NoReturn:
    raise FrozenInstanceError(f"cannot change field {name!r}")
