# SPDX-License-Identifier: GPL-3.0-or-later
"""Changes one value or one list in the text of a YAML file.

Comments, order and all other lines stay as they are.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import yaml

from ctdbpy.config.yaml.writer import quoted
from ctdbpy.errors import ConfigError

#: The path to a value: keys in mappings, and indexes in lists.
Keys = Sequence[str | int]


def with_value(text: str, keys: Keys, value: str, source: str) -> str:
    """The text with `value` at `keys`. Missing names are added. `text` has to be a valid cluster file.

    Raises ConfigError if the file has a form in which the change would alter anything else.
    """
    text = text if text.endswith("\n") else f"{text}\n"
    top = yaml.compose(text, yaml.BaseLoader)
    assert top is not None, "a valid cluster file is not empty"
    changed = _edit(text, top, keys, quoted(value))
    try:
        if load_as_strings(changed) == _changed_data(load_as_strings(text), keys, value):
            return changed
    except yaml.YAMLError:
        pass  # reported below
    raise ConfigError(
        f"cannot set '{keys[-1]}' in '{source}' without changing other lines; "
        "edit the file, and run 'ctdbctl config apply'"
    )


def without_key(text: str, name: str, source: str) -> str:
    """The text without the lines of the value `name` at the top. Raises ConfigError as `with_value` does."""
    text = text if text.endswith("\n") else f"{text}\n"
    top = yaml.compose(text, yaml.BaseLoader)
    assert top is not None, "a valid cluster file is not empty"
    changed = text
    for key, value in (pair for pair in top.value if pair[0].value == name):
        first = text.rfind("\n", 0, key.start_mark.index) + 1
        changed = text[:first] + text[text.index("\n", _end_of(text, value)) + 1 :]
    try:
        if load_as_strings(changed) == {
            key: each for key, each in load_as_strings(text).items() if key != name
        }:
            return changed
    except yaml.YAMLError:
        pass  # reported below
    raise ConfigError(
        f"cannot remove '{name}' from '{source}' without changing other lines; "
        "edit the file, and run 'ctdbctl config apply'"
    )


def with_items(
    text: str, name: str, changed: Mapping[int, list[str] | None], added: Sequence[list[str]], source: str
) -> str:
    """The text in which the list `name` at the top has other items. Each is given as lines of `key: value`.

    changed: by index; None removes the item. Raises ConfigError as `with_value` does.
    """
    text = text if text.endswith("\n") else f"{text}\n"
    expected = load_as_strings(text)
    items = [
        load_as_strings("\n".join(changed[index] or [])) if index in changed else each
        for index, each in enumerate(expected.get(name) or [])
    ]
    expected[name] = [*filter(None, items), *(load_as_strings("\n".join(each)) for each in added)]
    edited = _edit_list(text, name, changed, added)
    try:
        found = load_as_strings(edited)
        if isinstance(found, dict) and found | {name: found.get(name) or []} == expected:
            return edited
    except yaml.YAMLError:
        pass  # reported below
    raise ConfigError(
        f"cannot change '{name}' in '{source}' without changing other lines; "
        "edit the file, and run 'ctdbctl config apply'"
    )


def load_as_strings(text: str) -> Any:
    """The file as dictionaries and lists, with every value as a text."""
    return yaml.load(text, yaml.BaseLoader)


def _changed_data(data: Any, keys: Keys, value: str) -> Any:
    if not keys:
        return value
    key, *rest = keys
    if isinstance(key, int):
        return [*data[:key], _changed_data(data[key], rest, value), *data[key + 1 :]]
    known = data if isinstance(data, dict) else {}
    return {**known, key: _changed_data(known.get(key), rest, value)}


def _edit(text: str, node: yaml.Node, keys: Keys, value: str) -> str:
    key, *rest = keys
    if isinstance(key, int):
        return _edit(text, node.value[key], rest, value)
    assert isinstance(node, yaml.MappingNode), "the reader has accepted the file"
    name, old = next((pair for pair in node.value if pair[0].value == key), (None, None))
    if name is None or old is None:
        return _add(text, node, keys, value)
    if not isinstance(old, yaml.ScalarNode):
        return _edit(text, old, rest, value)
    start, end = old.start_mark.index, _end_of(text, old)
    if start == end and rest and not node.flow_style:
        # A heading without entries, such as `tunables:`.
        return _insert_below(text, end, _block_style(rest, value, name.start_mark.column + 2))
    return f"{text[:start]}{' ' if start == end else ''}{_flow_style(rest, value)}{text[end:]}"


def _edit_list(
    text: str, name: str, changed: Mapping[int, list[str] | None], added: Sequence[list[str]]
) -> str:
    def block(items: Sequence[list[str] | None], column: int) -> str:
        lines = (
            f"{' ' * column}{'  ' if index else '- '}{line}\n"
            for each in items
            for index, line in enumerate(each or ())
        )
        return "".join(lines)

    top = yaml.compose(text, yaml.BaseLoader)
    assert top is not None, "a valid cluster file is not empty"
    key, old = next((pair for pair in top.value if pair[0].value == name), (None, None))
    if key is None or old is None:
        return f"{text}\n{name}:\n{block(added, 2)}"
    start, end = old.start_mark.index, _end_of(text, old)
    if not isinstance(old, yaml.SequenceNode):
        return _insert_below(text, key.end_mark.index, block(added, key.start_mark.column + 2))
    if old.flow_style:
        kept = [
            changed[index] if index in changed else text[each.start_mark.index : each.end_mark.index]
            for index, each in enumerate(old.value)
        ]
        items = (
            each if isinstance(each, str) else f"{{{', '.join(each)}}}" for each in (*kept, *added) if each
        )
        return f"{text[:start]}[{', '.join(items)}]{text[end:]}"
    column = old.start_mark.column
    edited = _insert_below(text, end, block(added, column))
    for index in sorted(changed, reverse=True):
        item = old.value[index]
        first = text.rfind("\n", 0, text.rindex("-", 0, item.start_mark.index)) + 1
        after = text.index("\n", _end_of(text, item)) + 1
        edited = edited[:first] + block([changed[index]], column) + edited[after:]
    return edited


def _add(text: str, mapping: yaml.MappingNode, keys: Keys, value: str) -> str:
    """Add an entry after the last one."""
    if not mapping.flow_style:
        column = mapping.value[0][0].start_mark.column
        # At the top level, comments after the last entry stay with that entry.
        end = _end_of(text, mapping) if column else mapping.end_mark.index - 1
        return _insert_below(text, end, _block_style(keys, value, column))
    end = _end_of(text, mapping.value[-1][1]) if mapping.value else mapping.end_mark.index - 1
    return f"{text[:end]}{', ' if mapping.value else ''}{_flow_style(keys, value)[1:-1]}{text[end:]}"


def _end_of(text: str, node: yaml.Node) -> int:
    """The position after a value's last character. YAML's own mark includes the comments after a block."""
    if isinstance(node, yaml.CollectionNode) and not node.flow_style:
        last = node.value[-1]
        return _end_of(text, last[1] if isinstance(node, yaml.MappingNode) else last)
    return len(text[: node.end_mark.index].rstrip())


def _insert_below(text: str, position: int, lines: str) -> str:
    after = text.index("\n", position) + 1
    return text[:after] + lines + text[after:]


def _block_style(keys: Keys, value: str, column: int) -> str:
    names = (f"{' ' * (column + 2 * depth)}{quoted(str(key))}:" for depth, key in enumerate(keys))
    return "\n".join(names) + f" {value}\n"


def _flow_style(keys: Keys, value: str) -> str:
    return f"{{{quoted(str(keys[0]))}: {_flow_style(keys[1:], value)}}}" if keys else value
