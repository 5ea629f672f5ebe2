# SPDX-License-Identifier: GPL-3.0-or-later
"""Measures the core's Python objects, and reports them in the format of talloc, upstream's allocator.

A block is one object, with the size that `sys.getsizeof` gives. The interpreter, suspended procedures and the
record engine are not counted. No decision may depend on these figures: they vary from run to run.
"""

from __future__ import annotations

import gc
import sys
from collections import OrderedDict, defaultdict, deque
from collections.abc import Iterable, Mapping
from enum import Enum
from functools import cache
from typing import Final

_BUILTIN_DATA: Final = (
    str,
    bytes,
    bytearray,
    tuple,
    list,
    set,
    frozenset,
    dict,
    deque,
    defaultdict,
    OrderedDict,
)


def shallow_size(*tables: Iterable[object]) -> int:
    """The bytes of the entries of these tables, without the objects that they refer to."""
    return sum(sum(map(sys.getsizeof, table)) for table in tables)


def talloc_report(roots: Mapping[str, object]) -> str:
    """One line for each root. An object that several roots share counts for the first."""
    seen = set(map(id, roots.values()))
    sizes = {name: _measure(root, seen) for name, root in roots.items()}
    total_bytes, total_blocks = map(sum, zip(*sizes.values(), strict=True))
    return f"full talloc report on 'ctdbpy' (total {total_bytes} bytes in {total_blocks} blocks)\n" + "".join(
        f"    {name:<30} contains {size:6d} bytes in {blocks:3d} blocks (ref 0) {id(roots[name]):#x}\n"
        for name, (size, blocks) in sizes.items()
    )


def _measure(root: object, seen: set[int]) -> tuple[int, int]:
    """The bytes and the number of objects that `root` holds. Skips the ids in `seen`, and adds to them."""
    objects = [root]
    seen.add(id(root))
    for parent in objects:
        for child in gc.get_referents(parent):
            if id(child) not in seen and _is_data(child.__class__):
                seen.add(id(child))
                objects.append(child)
    return sum(map(sys.getsizeof, objects)), len(objects)


@cache
def _is_data(kind: type) -> bool:
    is_ours = kind.__module__.startswith(("ctdbpy.core.", "ctdbpy.wire."))
    return kind in _BUILTIN_DATA or (is_ours and not issubclass(kind, Enum))
