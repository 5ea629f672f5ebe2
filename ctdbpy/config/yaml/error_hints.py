# SPDX-License-Identifier: GPL-3.0-or-later
"""Explains YAML errors: finds the typo behind the parser's message, and its line."""

from __future__ import annotations

import re
from typing import Final

import yaml

_WRONG_DASH: Final = re.compile(r"[ ]*([\u2010-\u2015\u2022\u2212\u00b7*\u2023\u25e6])[ ]")
_DASH_WITHOUT_SPACE: Final = re.compile(r"[ ]*-([A-Za-z][A-Za-z ]*:)")
_COLON_WITHOUT_SPACE: Final = re.compile(r"[ ]*(?:- +)?\{?([A-Za-z][A-Za-z ]*):[^ ]")
_BAD_FIRST_CHARACTER: Final = re.compile(r"(?:found character|node content, but found) ('[^<]')")
_INDENT: Final = "its indentation differs from the lines that it belongs to; use as many spaces as they have"


def explain(error: yaml.MarkedYAMLError, text: str) -> tuple[int, str]:
    """The line of the error, from 1, and a text that says what is wrong and how to correct it."""
    lines = text.split("\n")
    problem_line = _line_number(error.problem_mark or error.context_mark, text)
    context_line = _line_number(error.context_mark or error.problem_mark, text)
    problem, context = error.problem or "", error.context or ""
    if "'\\t'" in problem:
        return problem_line, "there is a tab where only spaces are allowed; indent with spaces"
    for number in dict.fromkeys((context_line, problem_line - 1, problem_line)):
        if 0 < number <= len(lines) and (typo := _find_typo(lines[number - 1])):
            return number, typo
    if "escape" in problem:
        return problem_line, "a backslash between double quotes begins an escape; use single quotes"
    if "quoted scalar" in context:
        return context_line, "a quote is not closed; write the closing one"
    if "flow" in context and "expected ',' or" in problem:
        bracket = "}" if "mapping" in context else "]"
        return context_line, f"a '{bracket}' or a comma is missing"
    if first := _BAD_FIRST_CHARACTER.search(problem):
        return problem_line, f"a value that begins with {first[1]} needs quotes around it"
    if "could not find expected ':'" in problem:
        return context_line, "a ':' is missing; write NAME: VALUE"
    if "mapping values" in problem:
        if lines[problem_line - 1].count(": ") > 1:
            return problem_line, "a value that has ': ' in it needs quotes around it"
        return problem_line, _INDENT
    if "<block" in problem:
        is_line = re.search(r"found '<(block|scalar)", problem) is None or "start>" in problem
        return (
            problem_line,
            _INDENT if is_line else "something follows the value; put quotes around all of it",
        )
    if "<stream end>" in problem:
        opened = (number for number in range(len(lines), 0, -1) if _has_open_bracket(lines[number - 1]))
        return next(opened, context_line), "a '[' or '{' is not closed"
    if "another document" in problem:
        return problem_line, "a second YAML document begins here ('---'); keep one of them"
    if "<document start>" in problem:
        return problem_line, "this belongs to nothing above it; write names with values (NAME: VALUE)"
    hint = f" ({context})" if context else ""
    return problem_line, f"{problem or 'it is not YAML'}{hint}; correct the YAML"


def _find_typo(line: str) -> str:
    """An error that is visible in this line alone, "" if there is none."""
    if line.startswith("```"):
        return "the line belongs to the page that the text was copied from; remove it"
    if dash := _WRONG_DASH.match(line):
        return f"'{dash[1]}' does not begin a list item; write '-'"
    if match := _DASH_WITHOUT_SPACE.match(line):
        return f"a space is missing between '-' and '{match[1]}'"
    if match := _COLON_WITHOUT_SPACE.match(line):
        return f"a space is missing after '{match[1]}:'"
    return ""


def _has_open_bracket(line: str) -> bool:
    """True if the line opens more brackets than it closes."""
    return sum(line.count(each) for each in "[{") > sum(line.count(each) for each in "]}")


def _line_number(mark: yaml.Mark | None, text: str) -> int:
    # Not `mark.line`: the parser also counts characters as line ends that editors do not.
    return 1 if mark is None else text.count("\n", 0, mark.index) + 1
