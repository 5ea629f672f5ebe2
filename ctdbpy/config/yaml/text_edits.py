# SPDX-License-Identifier: GPL-3.0-or-later
"""Changes one value or one list in the text of a YAML file.

Comments, order and all other lines stay as they are.
"""

from __future__ import annotations

import re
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


def without_value(text: str, keys: Keys, source: str) -> str:
    """The text without the value at `keys`, if it has one, and without the headings that had only that.

    Raises ConfigError as `with_value` does.
    """
    expected = load_as_strings(text)
    if not has_value(expected, keys):
        return text
    text = text if text.endswith("\n") else f"{text}\n"
    while len(keys) > 1 and len(_data_at(expected, keys[:-1])) == 1:
        keys = keys[:-1]
    del _data_at(expected, keys[:-1])[keys[-1]]
    top = yaml.compose(text, yaml.BaseLoader)
    assert top is not None, "a valid cluster file is not empty"
    changed = _remove(text, top, keys)
    try:
        if load_as_strings(changed) == expected:
            return changed
    except yaml.YAMLError:
        pass  # reported below
    raise ConfigError(
        f"cannot remove '{keys[-1]}' from '{source}' without changing other lines; "
        "edit the file, and run 'ctdbctl config apply'"
    )


def has_value(data: Any, keys: Keys) -> bool:
    """Whether the result of `load_as_strings` has anything at `keys`."""
    try:
        _data_at(data, keys)
    except (LookupError, TypeError):  # A heading without entries is a text.
        return False
    return True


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


def _data_at(data: Any, keys: Keys) -> Any:
    for key in keys:
        data = data[key]
    return data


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


def _remove(text: str, node: yaml.Node, keys: Keys) -> str:
    """Cut an entry out. The comments in it and beside it stay, but its line goes if that is empty then."""
    key, *rest = keys
    if isinstance(key, int):
        return _remove(text, node.value[key], rest)
    assert isinstance(node, yaml.MappingNode), "the reader has accepted the file"
    name, value = next(pair for pair in node.value if pair[0].value == key)
    if rest:
        return _remove(text, value, rest)
    start, end = name.start_mark.index, _end_of(text, value)
    before, after = text[:start], text[end:]
    if node.flow_style and after.lstrip().startswith(","):
        after = after.lstrip().removeprefix(",")
    elif node.flow_style and after.lstrip(" ").startswith("}"):
        before = re.sub(r", *\Z", "", before)
    indent = " " * name.start_mark.column
    for comment in _comments_between(text, start, end):
        before += f" {comment}\n{indent}" if before[-1:].strip() else f"{comment}\n{indent}"

    lines_above, newline, left = before.rpartition("\n")
    right, _newline, lines_below = after.lstrip(" ").partition("\n")
    line = (left + right).rstrip()
    return lines_above + newline + (f"{line}\n" if line else "") + lines_below


def _comments_between(text: str, start: int, end: int) -> list[str]:
    """The comments between the tokens of a part of the text. A '#' within a value is none."""
    comments: list[str] = []
    position = start
    for token in yaml.scan(text, yaml.BaseLoader):
        assert token.start_mark is not None and token.end_mark is not None, "the scanner marks each token"
        if start <= token.start_mark.index < end:
            comments += re.findall(r"#.*", text[position : token.start_mark.index])
            position = max(position, token.end_mark.index)
    return comments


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
            each if isinstance(each, str) else _one_line(load_as_strings("\n".join(each)))
            for each in (*kept, *added)
            if each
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


def _one_line(data: Any) -> str:
    """A result of `load_as_strings`, in flow style."""
    if isinstance(data, dict):
        return f"{{{', '.join(f'{quoted(key)}: {_one_line(each)}' for key, each in data.items())}}}"
    return f"[{', '.join(map(_one_line, data))}]" if isinstance(data, list) else quoted(data)


def _flow_style(keys: Keys, value: str) -> str:
    return f"{{{quoted(str(keys[0]))}: {_flow_style(keys[1:], value)}}}" if keys else value
