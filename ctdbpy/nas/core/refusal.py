# SPDX-License-Identifier: GPL-3.0-or-later
"""Why a change is not committed, and which of its entries is to blame."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TypedDict

from ctdbpy.errors import CtdbpyError, InvalidArgument


class Refusal(TypedDict):
    """A refusal as it travels between nodes.

    Attributes:
        key: The entry that is to blame, or "".
        is_invalid: The request is wrong, whatever the state of the nodes.
    """

    key: str
    text: str
    is_invalid: bool


class EntryError(InvalidArgument):
    """The value of an entry cannot be used."""

    def __init__(self, key: str, text: object) -> None:
        super().__init__(str(text))
        self.key = key


class Refused(Exception):
    """The change cannot be made."""

    def __init__(self, refusal: Refusal) -> None:
        super().__init__(refusal["text"])
        self.refusal = refusal


def to_refusal(error: Exception) -> Refusal:
    """An error as data."""
    key = error.key if isinstance(error, EntryError) else ""
    return Refusal(key=key, text=str(error), is_invalid=isinstance(error, InvalidArgument))


@contextmanager
def blaming(key: str) -> Iterator[None]:
    """An error of the block refuses the change because of this entry."""
    try:
        yield
    except CtdbpyError as error:
        raise Refused({**to_refusal(error), "key": key}) from None
