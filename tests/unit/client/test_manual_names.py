# SPDX-License-Identifier: GPL-3.0-or-later
"""Each function and class in the tables of the manual is a real name of the module that they give."""

from __future__ import annotations

import importlib
import re

import pytest

from tests.releases import ROOT

MANUAL = (ROOT / "docs/reference/python.md").read_text()
ROWS = re.findall(r"(?m)^\| (`.+?) \| `([a-z.]+)` \|", MANUAL)
SHOWN = [(module, name) for names, module in ROWS for name in re.findall(r"`(\w+)", names)]


def test_the_tables_are_found():
    assert len(SHOWN) > 20


@pytest.mark.parametrize(("module", "name"), [*SHOWN, ("sight", "look"), ("verdict", "judge")])
def test_a_name_of_the_manual_is_in_a_module_with_a_file(module, name):
    found = importlib.import_module(module if "." in module else f"ctdbpy.client.{module}")
    assert callable(getattr(found, name)) and found.__file__
