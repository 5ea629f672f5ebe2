# SPDX-License-Identifier: GPL-3.0-or-later
"""Explains YAML errors: finds the typo behind the parser's message, and its line."""

from __future__ import annotations

import re
from typing import Final

import yaml

_DASH: Final = re.compile(r"[ ]*([\u2010-\u2015\u2022\u2212\u00b7*\u2023\u25e6])[ ]")
_TIGHT_DASH: Final = re.compile(r"[ ]*-([A-Za-z][A-Za-z ]*:)")
_TIGHT_COLON: Final = re.compile(r"[ ]*(?:- +)?\{?([A-Za-z][A-Za-z ]*):[^ ]")
_FIRST: Final = re.compile(r"(?:found character|node content, but found) ('[^<]')")
_INDENT: Final = "its indentation differs from the lines that it belongs to; use as many spaces as they have"


def explain(error: yaml.MarkedYAMLError, text: str) -> tuple[int, str]:
    """The line of the error, from 1, and a text that says what is wrong and how to correct it."""
    lines = text.split("\n")
    found = _number(error.problem_mark or error.context_mark, text)
    began = _number(error.context_mark or error.problem_mark, text)
    problem, context = error.problem or "", error.context or ""
    if "'\\t'" in problem:
        return found, "there is a tab where only spaces are allowed; indent with spaces"
    for number in dict.fromkeys((began, found - 1, found)):
        if 0 < number <= len(lines) and (slip := _slip(lines[number - 1])):
            return number, slip
    if "quoted scalar" in context:
        return began, "a quote is not closed; write the closing one"
    if "flow" in context and "expected ',' or" in problem:
        bracket = "}" if "mapping" in context else "]"
        return began, f"a '{bracket}' or a comma is missing"
    if first := _FIRST.search(problem):
        return found, f"a value that begins with {first[1]} needs quotes around it"
    if "could not find expected ':'" in problem:
        return began, "a ':' is missing; write NAME: VALUE"
    if "mapping values" in problem:
        if lines[found - 1].count(": ") > 1:
            return found, "a value that has ': ' in it needs quotes around it"
        return found, _INDENT
    if "<block" in problem:
        is_line = re.search(r"found '<(block|scalar)", problem) is None or "start>" in problem
        return found, _INDENT if is_line else "something follows the value; put quotes around all of it"
    if "<stream end>" in problem:
        opened = (number for number in range(len(lines), 0, -1) if _opens(lines[number - 1]))
        return next(opened, began), "a '[' or '{' is not closed"
    if "another document" in problem:
        return found, "a second YAML document begins here ('---'); keep one of them"
    if "<document start>" in problem:
        return found, "this belongs to nothing above it; write names with values (NAME: VALUE)"
    hint = f" ({context})" if context else ""
    return found, f"{problem or 'it is not YAML'}{hint}; correct the YAML"


def _slip(line: str) -> str:
    """An error that is visible in this line alone, "" if there is none."""
    if line.startswith("```"):
        return "the line belongs to the page that the text was copied from; remove it"
    if dash := _DASH.match(line):
        return f"'{dash[1]}' does not begin a list item; write '-'"
    if tight := _TIGHT_DASH.match(line):
        return f"a space is missing between '-' and '{tight[1]}'"
    if tight := _TIGHT_COLON.match(line):
        return f"a space is missing after '{tight[1]}:'"
    return ""


def _opens(line: str) -> bool:
    """True if the line opens more brackets than it closes."""
    return sum(line.count(each) for each in "[{") > sum(line.count(each) for each in "]}")


def _number(mark: yaml.Mark | None, text: str) -> int:
    # Not `mark.line`: the parser also counts characters as line ends that editors do not.
    return 1 if mark is None else text.count("\n", 0, mark.index) + 1
