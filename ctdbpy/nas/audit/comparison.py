# SPDX-License-Identifier: GPL-3.0-or-later
"""Compares two values field by field, and hides secrets. This module does no I/O.

It knows no kind of entry: a value is any dataclass or dict.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import MISSING, fields, is_dataclass
from typing import Any, Final

from ctdbpy.nas.audit.model import ADDED, CHANGED, HIDDEN, REMOVED, Change, Difference

#: The options of a share or an export are free text. Those that run a command may pass it a password.
_SECRET_NAME: Final = re.compile(
    r"pass(?!word_file$)|secret|key|token|credential|hash|url|exec|command|[ :]script", re.IGNORECASE
)
_PASSWORD_IN_URL: Final = re.compile(r"://\S*@")
#: Of a longer list, only the items that come or go are shown.
_LIST_CHARACTERS_MAX: Final = 100


def compare_entries(before: Mapping[str, object], after: Mapping[str, object]) -> list[Change]:
    """What has happened to the entries of a store, which both mappings have by their keys."""
    changes = []
    for key in {**before, **after}:
        old, new = before.get(key), after.get(key)
        if old is None and new is not None:
            changes.append(Change(key, ADDED, compare(None, new)))
        elif new is None and old is not None:
            changes.append(Change(key, REMOVED, compare(old, None)))
        elif old != new:
            changes.append(Change(key, CHANGED, compare(old, new)))
    return changes


def compare(old: object, new: object) -> tuple[Difference, ...]:
    """The fields in which two values differ. If one is None: the other's fields, except for defaults."""
    differences = []
    for name, before, after in _different_fields("", old, new):
        if _is_secret(name, before) or _is_secret(name, after):
            differences.append(Difference(name, _hide(before), _hide(after)))
        else:
            differences.append(Difference(name, _format(before, after), _format(after, before)))
    return tuple(differences)


def hide_secrets(options: Mapping[str, str]) -> dict[str, str]:
    """These options, with HIDDEN for each value that may contain a secret."""
    return {name: HIDDEN if _is_secret(name, text) else text for name, text in options.items()}


def without_secrets(text: str, value: object) -> str:
    """Hide the secrets of a value in a text, such as a server's error that quotes its configuration."""
    for name, _nothing, item in _different_fields("", None, value):
        if item and _is_secret(name, item):
            text = text.replace(str(item), HIDDEN)
    return text


def _different_fields(name: str, old: object, new: object) -> list[tuple[str, object, object]]:
    """Names and values of the innermost fields that differ, such as `luns.1.size` or `options.guest ok`."""
    if old == new:
        return []
    has_both = old is not None and new is not None
    old_parts = _parts(old, with_defaults=has_both)
    new_parts = _parts(new, with_defaults=has_both)
    if old_parts is None and new_parts is None:
        return [(name, old, new)]
    old_parts, new_parts = old_parts or {}, new_parts or {}
    found = []
    for part in old_parts | new_parts:
        inner_name = f"{name}.{part}" if name else part
        found += _different_fields(inner_name, old_parts.get(part), new_parts.get(part))
    return found


def _parts(value: Any, *, with_defaults: bool) -> dict[str, object] | None:
    """The named parts of a value, or None if it is a plain one."""
    if isinstance(value, dict):
        return value
    if isinstance(value, list) and value and is_dataclass(value[0]):
        # The first field identifies an item, as the number does a LUN.
        return {str(getattr(each, fields(each)[0].name)): each for each in value}
    if not is_dataclass(value):
        return None
    parts = {}
    for field in fields(value):
        default = field.default if field.default_factory is MISSING else field.default_factory()
        item = getattr(value, field.name)
        if with_defaults or item != default:
            parts[field.name] = item
    return parts


def _is_secret(name: str, value: object) -> bool:
    return bool(_SECRET_NAME.search(name) or _PASSWORD_IN_URL.search(str(value)))


def _hide(value: object) -> str | None:
    return None if value is None else HIDDEN


def _format(value: object, other: object) -> str | None:
    """A plain value as text. other: the field's value on the other side of the change."""
    if value is None:
        return None
    if isinstance(value, bool):
        return "yes" if value else "no"
    if not isinstance(value, list):
        return str(value)
    text = ", ".join(map(str, value))
    if len(text) > _LIST_CHARACTERS_MAX and isinstance(other, list):
        own = [str(each) for each in value if each not in other]
        if len(own) < len(value):
            return ", ".join(["…", *own])
    return text
