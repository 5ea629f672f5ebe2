# SPDX-License-Identifier: GPL-3.0-or-later
"""Programs that were written for `ctdbpy.client` of an earlier release find all its public names."""

from __future__ import annotations

import importlib
from pathlib import Path

import pytest

LINES = Path(__file__).with_name("public_names.txt").read_text().splitlines()[1:]


def test_every_released_name_can_be_imported():
    missing = []
    for place, *names in map(str.split, LINES):
        module, _, class_name = place.partition(":")
        owner = importlib.import_module(f"ctdbpy.client.{module}")
        if class_name:
            owner = getattr(owner, class_name)
        present = {*dir(owner), *getattr(owner, "__annotations__", ())}
        missing += [f"{place}.{name}" for name in names if name not in present]
    assert not missing


def test_an_old_name_is_the_same_object_as_the_new_one():
    from ctdbpy.admin.commands import nodes
    from ctdbpy.client.commands import nodes as old

    assert old.drain is nodes.drain


def test_a_module_that_never_existed_is_not_found():
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("ctdbpy.client.commands.nonsense")
