# SPDX-License-Identifier: GPL-3.0-or-later
"""The code of release 0.4 opens a state with the exports that it does not know, and admits nobody more."""

from __future__ import annotations

import json
import random
import subprocess
import sys
from dataclasses import replace

import pytest

from ctdbpy.admin.nas.change import put
from ctdbpy.nas import store
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import Export
from ctdbpy.servers.nfs.client_rules import Rule
from tests.releases import RELEASE_0_4, build_release

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

IN_THE_OLD_RELEASE = """
import dataclasses, json, os, sys
from ctdbpy.services.nas import entries, exports, store
from ctdbpy.services.nfs import export_table

assert store.__file__.startswith(os.getcwd())
records = json.load(sys.stdin)
document = store.decode(lambda key: records[key.decode()].encode())
rows = [exports.render(each) for each in document.values(entries.Export)]
json.dump({
    "rules": {row["path"]: list(map(dataclasses.asdict, export_table.rules_of(row))) for row in rows},
    "text": export_table.format_for_ganesha(rows) + export_table.format_for_kernel(rows),
    "records": {key.decode(): value.decode() for key, value in store.encode(document).items()},
}, sys.stdout)
"""
HOSTS = ["3dprinter", "one", "10.0.0.1", "10.0.0.0/30", "0.0.0.0/0", "::/0", "ws[0-9].test", "*.test", "*"]
OPTIONS = ["", "(ro)", "(rw)", "(rw,no_root_squash)", "(rw,all_squash)", "(ro,sec=krb5)", "(rw,nordirplus)"]
ADDRESSES = ["10.0.0.1", "10.0.0.2", "192.0.2.1", "fd00::1"]
NAMES = ["3dprinter.test", "one", "ws1.test", "other.test", "stranger"]


def go_back(exports):
    document = Document()
    document.propose(put(*exports))
    records = json.dumps({key.decode(): value.decode() for key, value in store.encode(document).items()})
    argv = [sys.executable, "-c", IN_THE_OLD_RELEASE]
    answer = json.loads(
        subprocess.check_output(argv, cwd=build_release(RELEASE_0_4), input=records, text=True)
    )
    upgraded = store.decode(lambda key: answer["records"][key.decode()].encode())
    assert upgraded.to_data() == document.to_data()
    assert [replace(upgraded.find(each), id=0) for each in exports] == exports
    return answer


def rule_for(rules, address, name):
    found = (replace(each, host="", further={}) for each in rules if each.matches(address, [name]))
    return next(found, None)


def test_no_client_gains_a_right_and_the_next_upgrade_restores_all():
    chance = random.Random(4)
    exports = [Export("/srv", ["0.0.0.0/0"], v4_root=True)]
    for number in range(300):
        clients = [host + chance.choice(OPTIONS) for host in HOSTS if chance.random() < 0.35]
        exports.append(Export(f"/srv/{number}", clients or ["*"], privileged_port=True, nested=True))
    answer, admitted = go_back(exports), 0
    for export in exports:
        old_rules, rules = [Rule(**each) for each in answer["rules"][export.path]], export.rules
        for client in ((address, name) for address in ADDRESSES for name in NAMES):
            if old := rule_for(old_rules, *client):
                admitted += 1
                new = rule_for(rules, *client)
                assert old in (new, replace(new, read_only=True)), (export, client)
    assert admitted > 2000
    assert not any(each in answer["text"] for each in ("3dprinter", "[", ".0/0", "::/0"))


def test_an_adopted_export_with_the_id_0_has_one_id():
    options = {"export_id": "0", "pseudo": "/", "maxoffsetread": "4096"}
    text = go_back([Export("/srv", ["one"], adopted=True, options=options)])["text"].lower()
    assert text.count("export_id") == 1 and 'pseudo = "/"' in text and "maxoffsetread = 4096" in text
