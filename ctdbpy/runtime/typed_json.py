# SPDX-License-Identifier: GPL-3.0-or-later
"""Turns typed values into what `json` can write, and back, by their annotations.

The reader checks each value's type, because the writer may be another release or a damaged disk. It ignores
fields that it does not know, and gives missing fields their defaults. So a record can get new fields.

    type                                JSON
    None, bool, int, float, str, Any    the same
    dataclass, TypedDict                an object
    dict, Mapping                       an object; the keys are strings
    list, Sequence, tuple, NamedTuple   an array
    set, frozenset                      a sorted array
    Enum                                its value
    Condition                           a string; see `conditions.encoding`
    a union                             its first member that fits
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import MISSING, fields, is_dataclass
from enum import Enum
from functools import cache, partial
from types import NoneType, UnionType
from typing import Any, NotRequired, TypeVar, Union, get_args, get_origin, get_type_hints, is_typeddict

from ctdbpy.conditions import encoding
from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import ProtocolError

T = TypeVar("T")
_Decoder = Callable[[Any], Any]


def encode(value: object) -> Any:
    """The value as lists, dictionaries and scalars."""
    if isinstance(value, Enum):
        return value.value
    if value is None or isinstance(value, str | int | float):
        return value
    if isinstance(value, Condition):
        return encoding.encode(value)
    if is_dataclass(value):
        return {each.name: encode(getattr(value, each.name)) for each in fields(value)}
    if isinstance(value, Mapping):
        return {key: encode(each) for key, each in value.items()}
    if isinstance(value, set | frozenset):
        return sorted(map(encode, value))
    assert isinstance(value, list | tuple), f"JSON has no form for {type(value)}"
    return [encode(each) for each in value]


def decoder(kind: type[T]) -> Callable[[Any], T]:
    """The reverse of `encode` for one type. That function raises ValueError for data of another type."""
    annotation: Any = kind
    return _decoder(annotation)


@cache
def _decoder(kind: Any) -> _Decoder:
    if get_origin(kind) is not None:
        return _generic_decoder(get_origin(kind), get_args(kind))
    if kind is Any:
        return lambda data: data
    if kind is float:
        return partial(_require, (float, int))
    if kind in (NoneType, bool, int, str):
        return partial(_require, (kind,))
    if kind is Condition:
        return _decode_condition
    if issubclass(kind, Enum):
        return partial(kind)
    decoders = {name: _decoder(hint) for name, hint in get_type_hints(kind).items()}
    if issubclass(kind, tuple):
        return lambda data: kind(*_decode_tuple(list(decoders.values()), data))
    return partial(_decode_record, kind, decoders, _required_fields(kind))


def _generic_decoder(origin: Any, arguments: tuple[Any, ...]) -> _Decoder:
    decoders = [_decoder(each) for each in arguments if each is not ...]
    if origin in (Union, UnionType):
        return partial(_decode_union, decoders)
    if origin in (dict, Mapping):
        assert arguments[0] is str, "the keys of a JSON object are strings"
        return partial(_decode_mapping, decoders[1])
    if origin is tuple and ... not in arguments:
        return partial(_decode_tuple, decoders)
    if origin is Sequence:
        origin = list
    assert origin in (list, tuple, set, frozenset), f"JSON has no form for {origin}"
    return partial(_decode_collection, origin, decoders[0])


def _required_fields(kind: Any) -> set[str]:
    if is_typeddict(kind):
        # `__required_keys__` overlooks NotRequired in annotations that are strings.
        hints = get_type_hints(kind, include_extras=True)
        return {name for name in kind.__required_keys__ if get_origin(hints[name]) is not NotRequired}
    return {each.name for each in fields(kind) if each.default is MISSING and each.default_factory is MISSING}


def _require(kinds: tuple[type, ...], data: Any) -> Any:
    if type(data) not in kinds:  # `isinstance` would take True for a number.
        raise ValueError(f"expected {kinds[0].__name__}, found {type(data).__name__}")
    return data


def _decode_condition(data: Any) -> Condition:
    try:
        return encoding.decode(_require((str,), data))
    except ProtocolError as error:
        raise ValueError(str(error)) from None


def _decode_record(kind: Any, decoders: Mapping[str, _Decoder], required: set[str], data: Any) -> Any:
    missing = required - _require((dict,), data).keys()
    if missing:
        raise ValueError(f"{kind.__name__} lacks {min(missing)!r}")
    return kind(**{name: decode(data[name]) for name, decode in decoders.items() if name in data})


def _decode_union(decoders: Sequence[_Decoder], data: Any) -> Any:
    for decode in decoders[:-1]:
        with suppress(ValueError):
            return decode(data)
    return decoders[-1](data)


def _decode_mapping(decode: _Decoder, data: Any) -> dict[str, Any]:
    return {key: decode(each) for key, each in _require((dict,), data).items()}


def _decode_tuple(decoders: Sequence[_Decoder], data: Any) -> tuple[Any, ...]:
    return tuple(decode(each) for decode, each in zip(decoders, _require((list,), data), strict=True))


def _decode_collection(collection: Any, decode: _Decoder, data: Any) -> Any:
    return collection(map(decode, _require((list,), data)))
