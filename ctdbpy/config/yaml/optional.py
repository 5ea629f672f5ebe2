# SPDX-License-Identifier: GPL-3.0-or-later
"""The key `optional` of cluster.yaml: a release uses the entries that it knows, and ignores the others.

Source: docs/decisions/044.
"""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Final

from ctdbpy.config.schema.cluster_file import IgnoredEntry
from ctdbpy.config.schema.table import SETTINGS
from ctdbpy.config.yaml.parser import Mapping, Scalar, Sequence, Tree
from ctdbpy.wire.tunables import find_tunable

_HEADINGS: Final = {("settings",), ("tunables",), *(("settings", row.section) for row in SETTINGS)}
_OPTIONS: Final = {("settings", row.section, row.option) for row in SETTINGS}


def split_optional(tree: Tree, above: tuple[str, ...] = ()) -> tuple[Tree, list[IgnoredEntry]]:
    """The tree with only the keys that this release knows, and the other entries.

    above: The keys that lead to the tree from `optional`.
    """
    if not isinstance(tree, Mapping):
        return tree, []
    known = []
    ignored = []
    for key, value in tree:
        keys = (*above, key.text)
        if _is_value(keys):
            known.append((key, value))
        elif keys in _HEADINGS:
            kept, unknown = split_optional(value, keys)
            known.append((key, kept))
            ignored += unknown
        else:
            ignored.append(IgnoredEntry(keys, _format(value), key.line))
    return replace(tree, entries=tuple(known)), ignored


def _is_value(keys: tuple[str, ...]) -> bool:
    if keys[:-1] == ("tunables",):
        return find_tunable(keys[-1]) is not None
    return keys in _OPTIONS


def _format(tree: Tree) -> str:
    match tree:
        case Scalar():
            return "null" if tree.is_null else json.dumps(tree.text, ensure_ascii=False)
        case Sequence():
            return f"[{', '.join(map(_format, tree.items))}]"
        case Mapping():
            pairs = (f"{_format(key)}: {_format(value)}" for key, value in tree)
            return f"{{{', '.join(pairs)}}}"
