# SPDX-License-Identifier: GPL-3.0-or-later
"""The audit trail says what a transaction has done, within its limits and without secrets."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.client.authors import Author, local_user
from ctdbpy.nas import history
from ctdbpy.nas.audit import model, trail
from ctdbpy.nas.audit.comparison import compare
from ctdbpy.nas.audit.model import Change, Difference
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import Export, Lun, Share, Target

ALICE = Author("alice", "ctdbctl apply")
DOCS = Share("docs", "/cluster/docs")
KEY = "share/docs"


class Values(dict):
    def fetch(self, key):
        return self.get(key, b"")

    def store(self, key, value):
        self[key] = value


def recorded(document, edit, author=ALICE):
    before, values = history.snapshot(document), Values()
    edit()
    trail.append(values, history.changes_between(before, document), 0, author)
    return [each.text for each in trail.decode(values)]


def propose(document, value):
    return recorded(document, lambda: document.propose({KEY: value}))


def report(document, refused):
    def edit():
        document.report(1, {KEY: document.revision_of(KEY)}, refused)
        document.settle([1])

    return recorded(document, edit, None)


def test_a_share_is_recorded_when_it_comes_changes_and_goes_but_not_when_it_settles():
    document, by = Document(), "by 'alice' with ctdbctl apply"
    assert propose(document, DOCS) == [f"share 'docs' added {by}: name 'docs', path '/cluster/docs'"]
    assert report(document, {}) == []
    assert propose(document, DOCS) == []
    assert propose(document, replace(DOCS, read_only=True, write=["bob"], options={"guest ok": "yes"})) == [
        f"share 'docs' changed {by}: read_only 'no' -> 'yes', write '' -> 'bob', options.guest ok 'yes'"
    ]
    assert propose(document, None)[0].startswith(f"share 'docs' removed {by}: name was 'docs', path was")
    assert report(document, {}) == []


def test_a_rollback_has_its_reason_without_the_secret_that_the_server_quotes():
    document = Document()
    propose(document, DOCS)
    report(document, {})
    propose(document, replace(DOCS, options={"vault:password": "sesame"}))
    assert report(document, {KEY: "bad value sesame"}) == [
        (
            "share 'docs' rolled back by the node itself: options.vault:password was '(hidden)'; "
            "node 1 has refused it: bad value (hidden)"
        )
    ]
    report(document, {})
    assert "changed by 'alice'" in propose(document, replace(DOCS, comment="again"))[0]


def test_an_adoption_by_an_older_front_end_is_recorded():
    document = Document()
    (text,) = recorded(document, lambda: document.adopt({KEY: DOCS}), Author.from_data(None))
    assert text.startswith("share 'docs' adopted by an unknown user")


@pytest.mark.parametrize(
    "value",
    [
        Export("/cluster/a", ["*"], fsal={"Name": "CEPH", "Secret_Access_Key": "sesame"}),
        replace(DOCS, options={"root preexec": "mount -o pw=sesame"}),
        replace(DOCS, options={"elasticsearch:address": "https://me:sesame@example.com"}),
    ],
)
def test_no_secret_is_recorded(value):
    for text in (repr(compare(None, value)), repr(compare(value, None))):
        assert "sesame" not in text
        assert model.HIDDEN in text


def test_luns_are_compared_by_number():
    old = Target("iqn.2026-01.test:a", "192.0.2.1", [], [Lun(1, "/c/one", 512), Lun(2, "/c/two", 512)])
    found = compare(old, replace(old, luns=[Lun(2, "/c/two", 1024)]))
    assert Difference("luns.1.file", "/c/one", None) in found
    assert [each for each in found if "luns.2" in each.field] == [Difference("luns.2.size", "512", "1024")]


def test_a_long_list_does_not_hide_its_new_item():
    old = replace(DOCS, write=[f"user{number}" for number in range(500)])
    assert compare(old, replace(old, write=[*old.write, "zoe"])) == (Difference("write", "…", "…, zoe"),)


@pytest.mark.parametrize("text", ["x", "x" * 5000, "\U0001f600" * 1000], ids=len)
def test_a_record_has_a_limit_and_counts_what_it_omits(text):
    values, change = Values(), Change(text, "changed", (Difference(text, text, text),) * 300, text)
    trail.append(values, [change], 0, Author(text, text))
    assert max(map(len, values.values())) <= model.RECORD_BYTES_MAX
    (record,) = trail.decode(values)
    assert 0 < len(record.change.differences) == 300 - record.change.omitted


def test_the_ring_keeps_the_newest_records_and_their_numbers_rise_against_the_clock(monkeypatch):
    monkeypatch.setattr(trail, "RECORDS_MAX", 4)
    values = Values()
    for number in range(10):
        monkeypatch.setattr(trail.time, "time_ns", lambda number=number: 10**12 - number * 10**9)
        trail.append(values, [Change(str(number), "added")], 0, ALICE)
    records = trail.decode(values)
    assert ([each.change.key for each in records], len(values)) == (["6", "7", "8", "9"], 5)
    assert trail.decode(values, after=records[1].number) == trail.decode(values, last=2) == records[2:]


@pytest.mark.parametrize("key", [b"audit/head", b"audit/0"])
def test_a_damaged_trail_prevents_no_change(key):
    values = Values()
    trail.append(values, [Change("one", "added")], 0, ALICE)
    values[key] = b"[\xff"
    trail.append(values, [Change("two", "added")], 0, ALICE)
    assert [each.change.key for each in trail.decode(values)] == ["two"]


def test_the_author_is_the_user_behind_sudo(monkeypatch):
    monkeypatch.setenv("SUDO_USER", "alice")
    assert local_user() == "alice"
