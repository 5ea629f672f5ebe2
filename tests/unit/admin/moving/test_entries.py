# SPDX-License-Identifier: GPL-3.0-or-later
"""Entries keep their settings, identities and paths through a move, and through going back."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.admin.moving import checks, entries
from ctdbpy.errors import InvalidArgument
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import Export, Lun, Share, Target, Value
from ctdbpy.nas.move_journal import Move
from ctdbpy.servers.nfs.servers.ganesha_exports import blocks

SHARE = Share("team", "/srv/team", write=["nina"], options={"hide dot files": "no"})
EXPORT = Export("/srv/team/builds", ["192.0.2.0/24(ro)"], id=1000, versions=[4])
LUNS = [Lun(1, "/srv/disks/a", 512), Lun(2, "/srv/b", 512), Lun(3, "/data/c", 512)]
TARGET = Target("iqn.2026-11.com.example:mail", "0.0.0.0", ["any"], LUNS, reservations="lost")
MOVE = Move("/srv", "/fs", ["/srv/b", "/srv/disks/a", "/srv/team"])


def document_of(*values):
    document = Document()
    document.propose({each.key: each for each in values})
    return document


def closed(document):
    move = entries.remember(document, MOVE)
    document.propose(entries.close(document, move))
    # A run that follows a killed one closes them again.
    return entries.remember(document, move)


def test_entries_with_common_files_or_one_target_move_together():
    document = document_of(SHARE, EXPORT, TARGET, Share("other", "/srv2"))
    assert checks._groups(document, "/srv") == [["/srv/b", "/srv/disks/a"], ["/srv/team"]]
    with pytest.raises(InvalidArgument, match="only a part of the share"):
        checks._groups(document, EXPORT.path)


def test_the_switch_changes_only_the_places_and_the_id_of_the_export():
    document = document_of(SHARE, EXPORT, TARGET)
    move = closed(document)
    assert list(map(entries.is_closed, document.values(Value))) == [True]
    document.propose({SHARE.key: replace(document.find(SHARE), write=[])})
    document.propose(entries.switch(document, move))

    assert document.find(SHARE) == replace(SHARE, path="/fs/team", write=[])
    assert document.values(Export) == [
        replace(EXPORT, path="/fs/team/builds", id=1001, mount_path=EXPORT.path)
    ]
    assert [each.pseudo for each in blocks(document.export_rows())] == [EXPORT.path]
    target = document.find(TARGET)
    assert target.paths == ["/fs/disks/a", "/fs/b", "/data/c"]
    assert list(map(target.identifier_of, target.luns)) == list(map(TARGET.identifier_of, LUNS))
    assert not entries.switch(document, move)


@pytest.mark.parametrize("options", [{}, {"available": "no"}])
def test_going_back_keeps_the_file_handles_and_opens_no_share_that_was_closed_before(options):
    share = replace(SHARE, options=options)
    document = document_of(share, EXPORT)
    move = closed(document)
    document.propose(entries.reopen(document, move))
    assert document.values(Value) == [EXPORT, share]


@pytest.mark.parametrize("path", ["/srv/builds", "/srv/builds/new"])
def test_no_export_hides_behind_the_path_of_a_moved_one(path):
    document = document_of(Export("/fs/builds", ["*"], mount_path="/srv/builds"))
    with pytest.raises(InvalidArgument, match="at that path"):
        document.propose({Export.key_for(path): Export(path, ["*"])})
