# SPDX-License-Identifier: GPL-3.0-or-later
"""Compares the fields in the JSON output of two releases."""

from __future__ import annotations

import json
import re


def fields(data, path=""):
    """The paths of a JSON document, each with the type of its value."""
    yield path, "number" if type(data) in (int, float) else type(data).__name__
    if isinstance(data, dict):
        if data.get("code") and data.get("facts"):
            # Each code has facts of its own, and two runs need not have the same findings.
            yield from fields(data["facts"], f"{path}.facts of {data['code']}[]")
            data = data | {"facts": {}}
        for key, value in data.items():
            yield from fields(value, f"{path}.{re.sub(r'^[0-9.]+$', 'N', key)}")
    elif isinstance(data, list):
        for each in data:
            yield from fields(each, f"{path}[]")


def lost_fields(before, now):
    """The fields that are gone or have another type. What an empty list or a null has inside is unknown."""
    try:
        was = set(fields(json.loads(before)))
    except ValueError:
        return []
    has = set(fields(json.loads(now)))
    paths = {path for path, _ in has}

    def is_lost(path, kind):
        parent = path if path.endswith("[]") else path.rpartition(".")[0]
        is_unknown = parent not in paths or (parent, "NoneType") in has or (path, "NoneType") in has
        return not is_unknown and not (kind == "NoneType" and path in paths)

    return [path for path, kind in sorted(was - has) if is_lost(path, kind)]
