# SPDX-License-Identifier: GPL-3.0-or-later
"""The life of a change in the document, and its records for older releases."""

from __future__ import annotations

import json
import random
from dataclasses import replace

import pytest

from ctdbpy.errors import CheckError, InvalidArgument
from ctdbpy.nas import store
from ctdbpy.nas.core.refusal import EntryError
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import (
    LOCK_FORWARDING,
    NFS,
    SAMBA,
    Continuous,
    Export,
    SambaSetup,
    Service,
    Share,
)
from ctdbpy.servers.nfs import export_table

NODES = (0, 1, 2)
DOCS = Share("Docs", "/fs/docs")
DATA = Export("/fs/data", ["*"])


def put(*values):
    return {each.key: each for each in values}


def apply_on(document, nodes, refused=None):
    tried = {key: each.revision for key, each in document.entries.items()}
    for pnn in nodes:
        document.report(pnn, tried, refused or {})
    document.settle(NODES)


def settled(*values):
    document = Document()
    document.propose(put(*values))
    apply_on(document, NODES)
    return document


def test_a_change_settles_when_all_active_nodes_have_applied_it():
    document = Document()
    revision = document.propose(put(DOCS))
    apply_on(document, [0, 1])
    assert document.unsettled(revision)
    document.settle([0, 1])
    assert not document.unsettled(revision) and document.get(Share, "d ocs") == DOCS


def test_one_refusal_returns_only_that_entry_to_its_last_good_value():
    document = settled(DOCS)
    revision = document.propose(put(replace(DOCS, comment="new"), DATA))
    apply_on(document, [0])
    apply_on(document, [1], {DOCS.key: "no"})
    assert document.find(DOCS) == DOCS and document.find(DATA)
    assert [(each.keys, each.node, each.error) for each in document.failures_of(revision)] == [
        (["share/docs"], 1, "no")
    ]
    # The node that has applied the refused value has to return from it.
    apply_on(document, [1, 2])
    assert document.unsettled(revision)
    apply_on(document, [0])
    assert not document.unsettled(revision)


def test_what_is_proposed_for_a_server_fails_with_its_service():
    document = Document()
    document.propose(put(Service(SAMBA), SambaSetup(), DOCS, Service(NFS), DATA))
    apply_on(document, [0], {Service(SAMBA).key: "smbd does not start"})
    apply_on(document, NODES)
    assert sorted(document.entries) == ["export//fs/data", "service/60.nfs"]


@pytest.mark.parametrize(
    ("value", "services"),
    [(DATA, [Service(NFS), Service(LOCK_FORWARDING)]), (DOCS, [Service(SAMBA), SambaSetup()])],
)
def test_a_refused_first_entry_takes_its_server_along_even_if_all_nodes_run_that(value, services):
    document = Document()
    revision = document.propose(put(*services, value))
    for pnn in NODES:
        document.report(pnn, dict.fromkeys(put(*services), revision), {})
    document.settle(NODES)
    apply_on(document, [1], {value.key: "no"})
    apply_on(document, NODES)
    assert not document.entries


def test_a_failed_step_of_a_first_entry_starts_no_server():
    document, key = Document(), DATA.key
    revision = document.propose(put(Service(NFS), DATA), steps={key: [{"path": DATA.path}]})
    document.report_steps(0, {key: revision}, {key: "no"})
    assert not document.prepared().is_on(Service(NFS))


@pytest.mark.parametrize(("earlier", "beside"), [([Service(NFS)], []), ([], [Export("/fs/other", ["*"])])])
def test_a_refusal_leaves_a_server_that_ran_before_or_has_other_work(earlier, beside):
    document = settled(*earlier)
    revision = document.propose(put(Service(NFS), DATA, *beside))
    apply_on(document, NODES, {DATA.key: "no"})
    apply_on(document, NODES)
    assert document.is_on(Service(NFS)) and not document.unsettled(revision)


def test_a_late_refusal_rolls_nothing_back():
    document = settled(DOCS)
    old = {DOCS.key: document.revision}
    document.report(2, old, {DOCS.key: "no"})
    document.propose(put(new := replace(DOCS, comment="new")))
    document.report(2, old, {DOCS.key: "no"})
    assert document.find(DOCS) == new and not document.failures


def test_an_export_id_is_never_used_again():
    document = settled(DATA)
    document.propose({DATA.key: None})
    document.propose(put(DATA), used_ids=[1001])
    assert document.find(DATA).id == 1002


@pytest.mark.parametrize(
    "value",
    [
        Export("/fs/data/below", ["*"]),
        Export("/fs", ["*"]),
        Export("/fs/docs", ["*"]),
        Export("/fs/x", ["*"], id=1000),
    ],
)
def test_an_entry_that_conflicts_with_another_is_refused_by_its_key(value):
    with pytest.raises(EntryError) as refusal:
        settled(DATA, DOCS, Continuous("docs")).propose(put(value))
    assert refusal.value.key == value.key


def test_more_than_the_limit_is_refused():
    with pytest.raises(InvalidArgument, match="the most is 3000"):
        Document().propose(put(*(Share(f"s{n}", f"/fs/{n}") for n in range(Share.LIMIT + 1))))


@pytest.mark.parametrize("seed", range(20))
def test_in_any_order_of_reports_a_refused_value_does_not_stay(seed):
    chance, document, served, runs = random.Random(seed), Document(), dict.fromkeys(NODES), {}
    key, accepted = DOCS.key, None

    def step(pnn):
        """A node either reads the document and applies it, or reports on that."""
        if pnn in runs:
            document.report(pnn, *runs.pop(pnn))
            document.settle(NODES)
            return
        value = document.value(key)
        is_refused = value is not None and value.comment.startswith(f"bad on {pnn}")
        served[pnn] = served[pnn] if is_refused else value
        runs[pnn] = (
            ({key: document.revision_of(key)} if key in document.entries else {}),
            ({key: "no"} if is_refused else {}),
        )

    for number in range(200):
        if chance.random() < 0.3 and all(each.is_settled for each in document.entries.values()):
            word = chance.choice(["good", "bad on 0", "bad on 2", ""])
            value = replace(DOCS, comment=f"{word} {number}") if word else None
            document.propose({key: value})
            accepted = accepted if word.startswith("bad") else value
        step(chance.choice(NODES))
        document = Document.from_data(json.loads(json.dumps(document.to_data())))
    for pnn in NODES * 8:
        step(pnn)
    assert [document.value(key), *served.values()] == [accepted] * 4


def test_an_older_release_finds_its_records_and_its_changes_are_taken_over():
    records = store.encode(settled(DATA, Service(NFS), SambaSetup(), Service(SAMBA)))
    table = export_table.decode(records[export_table.KEY])
    assert records[b"samba-setup"] and [each["path"] for each in table["exports"]] == ["/fs/data"]
    table = {"next_id": 1002, "exports": [{**table["exports"][0], "path": "/fs/other", "export_id": 1001}]}
    document = store.decode((records | {export_table.KEY: json.dumps(table).encode()}).get)
    assert (
        document.values(Export) == [Export("/fs/other", ["*"], id=1001)] and document.next_export_id == 1002
    )


def test_an_export_still_demands_a_privileged_port_after_an_older_release_has_changed_it():
    records = store.encode(settled(replace(DATA, privileged_port=True)))
    assert records[export_table.KEY] == store.encode(settled(DATA))[export_table.KEY]
    changed = store.encode(settled(replace(DATA, read_only=True)))
    del changed[export_table.PORTS_KEY]
    (export,) = store.decode((records | changed).get).values(Export)
    assert export.read_only and export.privileged_port


def test_entries_and_fields_of_a_later_release_are_kept():
    data = settled(DOCS).to_data()
    data["entries"]["share/docs"]["wanted"]["colour"] = "red"
    data["entries"]["bucket/one"] = {"revision": 1, "wanted": {"name": "one"}}
    document = Document.from_data(json.loads(json.dumps(data)))
    assert document.find(DOCS) == DOCS and document.to_data() == data


@pytest.mark.parametrize("record", [b"{", b"[]", b'{"revision": 1}'])
def test_a_damaged_document_is_not_taken_for_an_empty_one(record):
    with pytest.raises(CheckError):
        store.decode(lambda key: record if key == b"nas" else b"")
