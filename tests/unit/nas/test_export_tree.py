# SPDX-License-Identifier: GPL-3.0-or-later
"""Nested exports and the root of NFSv4. tests/cluster/test_etc_exports.py asks real clients."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.admin.nas.change import put
from ctdbpy.errors import InvalidArgument
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import Export
from ctdbpy.nas.kinds.export import tree
from ctdbpy.servers.nfs.servers import ganesha_exports

ROOT = Export("/srv/a", ["*"], id=1000, v4_root=True)
OUTER = Export("/srv/a", ["one(ro)", "two(rw)"], id=1000)
INNER = Export("/srv/a/b", ["one(rw)"], id=1001, nested=True)
APART = Export("/srv/c", ["*"], id=1002)


def rows(*changes):
    document = Document()
    for exports in changes:
        document.propose(put(*exports))
    return document.export_rows()


def test_an_inner_export_has_the_outer_rules_for_the_clients_that_it_does_not_name():
    rules = ganesha_exports.spelled_rules(rows([OUTER], [INNER])[1])
    assert [(each.host, each.read_only) for each in rules] == [("one", False), ("two", False)]


def test_each_export_inside_the_root_has_a_second_block():
    blocks = ganesha_exports.blocks(rows([ROOT, INNER, APART]))
    assert [(each.id, each.pseudo) for each in blocks if not each.is_v3_only] == [(64535, "/"), (64534, "/b")]


@pytest.mark.parametrize(
    ("first", "added", "cause"),
    [
        (OUTER, Export("/srv/a/b", ["*"]), "--nested"),
        (INNER, OUTER, "--nested"),
        (ROOT, Export("/srv/c", ["*"], v4_root=True), "place of its own"),
        (ROOT, Export("/srv/c", ["*"], adopted=True, options={"pseudo": "/c"}), "place of its own"),
        (ROOT, Export("/srv/c", ["*"], versions=[4]), "no NFSv3"),
        (ROOT, Export("/srv/a/srv", ["*"], nested=True), "NFSv4 path '/srv'"),
        (ROOT, Export("/srv/c", ["*"], id=64535), "needs the id"),
    ],
)
def test_an_export_that_does_not_fit_is_refused(first, added, cause):
    with pytest.raises(InvalidArgument, match=cause):
        rows([first], [added])


@pytest.mark.parametrize(
    ("before", "after", "restarts"),
    [
        ([], [OUTER, INNER, APART], False),
        ([OUTER, INNER, APART], [OUTER], False),
        ([ROOT], [ROOT, INNER, APART], False),
        ([ROOT, INNER], [ROOT], False),
        ([], [ROOT], True),
        ([ROOT], [], True),
        ([INNER], [OUTER, INNER], True),
        ([OUTER, INNER], [INNER], True),
    ],
)
def test_only_a_change_above_other_exports_restarts_ganesha(before, after, restarts):
    old, new = (ganesha_exports.format_blocks(rows(each), {}) for each in (before, after))
    assert ganesha_exports.needs_restart(old, new) == restarts


def test_a_removal_names_the_clients_that_keep_or_lose_a_way_in():
    exports = [OUTER, INNER, Export("/srv/a/b/c", ["two"], nested=True)]
    assert "still reach" in next(tree.after_removal(exports, INNER.path))
    assert "does not name two" in next(tree.after_removal(exports, OUTER.path))


@pytest.mark.parametrize(("versions", "count"), [([], 1), ([3, 4], 1), ([4], 0)])
def test_no_client_has_nfsv4_at_the_path_for_nfsv3(versions, count):
    first = ganesha_exports.format_blocks(rows([replace(ROOT, versions=versions)]), {}).split("EXPORT")[1]
    assert first.count("CLIENT") == first.count("Protocols = 3; }") == count
