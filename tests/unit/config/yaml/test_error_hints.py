# SPDX-License-Identifier: GPL-3.0-or-later
"""Common mistakes in YAML are named with their own line."""

from __future__ import annotations

import pytest

from ctdbpy.config.yaml.parser import parse_yaml
from ctdbpy.errors import ConfigError

NODE = "nodes:\n  - number: 0\n    address: 10.0.0.1\n"


@pytest.mark.parametrize(
    ("text", "line", "reason"),
    [
        (f"{NODE}  \u2013 number: 1\n    address: 10.0.0.2\n", 4, "'\u2013' does not begin a list item"),
        (f"{NODE}  -number: 1\n    address: 10.0.0.2\n", 4, "a space is missing between '-' and 'number:'"),
        (f"{NODE}  - number:1\n    address: 10.0.0.2\n", 4, "a space is missing after 'number:'"),
        (f"{NODE}  - number: 1\n    address:10.0.0.2\n", 5, "a space is missing after 'address:'"),
        (f"{NODE}# \x85\n   - number: 1\n", 5, "its indentation differs from the lines that it belongs to"),
        (f"{NODE}\tquorum: lock\n", 4, "there is a tab where only spaces are allowed"),
        (f"{NODE}settings\n  logging: {{}}\n", 4, "a ':' is missing"),
        (f"{NODE}cluster lock: /a b: c\n", 4, "a value that has ': ' in it needs quotes around it"),
        (f'{NODE}cluster lock: "/a\nquorum: lock\n', 4, "a quote is not closed"),
        (f"{NODE}cluster lock: '/a'b\n", 4, "something follows the value; put quotes around all of it"),
        (f"{NODE}cluster lock: @a\n", 4, "a value that begins with '@' needs quotes around it"),
        (f"{NODE}cluster lock: &a b\n", 4, "a value that begins with '&' needs quotes around it"),
        (f"{NODE}cluster lock: !a b\n", 4, "a value that begins with '!' needs quotes around it"),
        (f"{NODE}  - {{number: 1, address: ::1}}\n", 4, "a value that begins with ':' needs quotes"),
        (f"{NODE}  - {{number: 1\nquorum: lock\n", 4, "a '}' or a comma is missing"),
        (f"{NODE}addresses: [\n", 4, "a '[' or '{' is not closed"),
        (f"```yaml\n{NODE}```\n", 1, "the line belongs to the page that the text was copied from"),
        (f"{NODE}---\n{NODE}", 4, "a second YAML document begins here"),
        ("[cluster]\nquorum = lock\n", 2, "write names with values (NAME: VALUE)"),
    ],
)
def test_a_mistake_is_named_with_its_line(text: str, line: int, reason: str) -> None:
    with pytest.raises(ConfigError) as refused:
        parse_yaml(text, "FILE")
    assert str(refused.value).startswith(f"cannot read 'FILE:{line}': ")
    assert reason in str(refused.value)
