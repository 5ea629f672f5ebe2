# SPDX-License-Identifier: GPL-3.0-or-later
"""`@immutable`: a frozen dataclass with slots that is quick to define.

`dataclass` compiles six methods for each class. For the daemon's three hundred classes, that takes as long as
all the rest of its imports. Here only `__init__` is compiled, once for each number of fields. The module
`dataclasses` is imported only when needed, because that takes a quarter of the time in which a helper starts.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from functools import cache, cached_property
from operator import attrgetter
from types import FunctionType
from typing import Any, NoReturn, TypeVar, dataclass_transform

_T = TypeVar("_T")


@dataclass_transform(frozen_default=True)
def immutable(cls: type[_T]) -> type[_T]:
    """As `dataclass(frozen=True, slots=True)`, for classes without `field()` and `__post_init__`."""
    body = {name: each for name, each in vars(cls).items() if name not in ("__dict__", "__weakref__")}
    if hasattr(cls, "__post_init__") or any(type(each).__module__ == "dataclasses" for each in body.values()):
        raise TypeError(f"{cls.__name__} needs @dataclass")
    fields = _Fields.inherited(cls)
    own = {name: kind for name, kind in cls.__annotations__.items() if "ClassVar" not in str(kind)}
    slots = tuple(name for name in own if name not in fields.kinds)
    fields.kinds |= own
    fields.defaults |= {name: body.pop(name) for name in own if name in body}
    names = tuple(fields.kinds)
    values = _getter(names)

    def equals(self: object, other: object) -> Any:
        return values(self) == values(other) if type(other) is type(self) else NotImplemented

    usual = {
        "__qualname__": cls.__qualname__,
        "__slots__": slots,
        "__match_args__": names,
        "__dataclass_fields__": _FromTwin(fields),
        "__dataclass_params__": _FromTwin(fields),
        "__eq__": equals,
        "__hash__": lambda self: hash(values(self)),
        "__reduce__": lambda self: (type(self), values(self)),
        "__replace__": _changed,
        "__repr__": _text,
        "__setattr__": _refuse,
        "__delattr__": _refuse,
    }
    metaclass: Any = type(cls)
    made = metaclass(cls.__name__, cls.__bases__, usual | body)
    if "__init__" not in body:
        made.__init__ = _initializer(made, fields)
    result: type[_T] = made
    return result


class _Fields:
    """The fields of one class."""

    def __init__(self) -> None:
        self.kinds: dict[str, Any] = {}
        self.defaults: dict[str, Any] = {}

    @classmethod
    def inherited(cls, heir: type) -> _Fields:
        """The fields that a class has from its bases."""
        fields = cls()
        for base in reversed(heir.__mro__):
            found = vars(base).get("__dataclass_fields__")
            if isinstance(found, _FromTwin):
                fields.kinds |= found.fields.kinds
                fields.defaults |= found.fields.defaults
            elif found is not None:
                raise TypeError(f"{heir.__name__} needs @dataclass, as {base.__name__} has it")
        return fields

    @cached_property
    def twin(self) -> type:
        """A real dataclass with these fields."""
        from dataclasses import MISSING, field, make_dataclass

        rows = [
            (name, kind, field(default=self.defaults.get(name, MISSING))) for name, kind in self.kinds.items()
        ]
        # Without a docstring, `dataclass` would work one out.
        return make_dataclass("Twin", rows, namespace={"__doc__": "Twin"}, init=False, repr=False, eq=False)


class _FromTwin:
    """An attribute of dataclasses that `replace`, `asdict` or `pprint` need. It is made on first use."""

    def __init__(self, fields: _Fields) -> None:
        self.fields = fields

    def __set_name__(self, _owner: type, name: str) -> None:
        self._name = name

    def __get__(self, _value: object, _owner: type) -> Any:
        return getattr(self.fields.twin, self._name)


def _getter(names: Sequence[str]) -> Callable[[object], tuple[Any, ...]]:
    if len(names) > 1:
        return attrgetter(*names)
    return lambda self: (getattr(self, names[0]),) if names else ()


def _initializer(cls: type, fields: _Fields) -> FunctionType:
    """The template for so many fields, with the names and defaults of these."""
    names = tuple(fields.kinds)
    last = names[len(names) - len(fields.defaults) :]
    if set(last) != set(fields.defaults):
        raise TypeError(f"{cls.__name__} has a field without a default after one with a default")
    defaults = tuple(fields.defaults[name] for name in last)
    if any(type(each).__hash__ is None for each in defaults):
        raise TypeError(f"{cls.__name__} has a default that can be changed")
    template = _template(len(names))(*(getattr(cls, name).__set__ for name in names))
    code = template.__code__.replace(co_varnames=("self", *names))
    made = FunctionType(code, vars(sys.modules[cls.__module__]), "__init__", defaults, template.__closure__)
    made.__qualname__ = f"{cls.__qualname__}.__init__"
    made.__annotations__ = dict(fields.kinds)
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


def _changed(self: Any, /, **changes: object) -> Any:
    return type(self)(**{name: getattr(self, name) for name in self.__match_args__} | changes)


def _text(self: Any) -> str:
    shown = ", ".join(f"{name}={getattr(self, name)!r}" for name in self.__match_args__)
    return f"{type(self).__qualname__}({shown})"


def _refuse(_self: object, name: str, *_value: object) -> NoReturn:
    from dataclasses import FrozenInstanceError

    raise FrozenInstanceError(f"cannot change field {name!r}")
