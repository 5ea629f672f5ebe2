# SPDX-License-Identifier: GPL-3.0-or-later
"""The rights of an export's clients, in this release and after going back."""

from __future__ import annotations

import random
from ipaddress import ip_address, ip_network

import pytest

from ctdbpy.admin.nas.file import parse
from ctdbpy.errors import InvalidArgument
from ctdbpy.nas import entries
from ctdbpy.nas.entries import Export
from ctdbpy.servers.nfs.client_rules import normalize_clients


def test_a_client_with_options_inherits_only_what_restricts_it():
    export = Export(
        "/a", ["*", "one(ro)", "two(rw,sec=sys)"], root_squash=False, privileged_port=False, sec="krb5"
    )
    assert (
        " ".join(map(str, export.rules))
        == "one(ro,sec=krb5) two(rw,sec=sys) *(rw,no_root_squash,sec=krb5,insecure)"
    )
    assert Export("/a", ["one(rw)"], read_only=True).rules[0].read_only


def test_options_need_no_quotes_in_a_list_of_yaml():
    text = "exports: {path: /srv/a, clients: [a(sync, no_root_squash), b], sec: KRB5P, versions: 4}"
    (export,) = parse(text, "f").values.values()
    assert (export.clients, export.sec, export.versions) == (["a(ro,no_root_squash)", "b"], "krb5p", [4])


@pytest.mark.parametrize("clients", [["a", "(rw)"], ["a (rw)"], ["a(rw"], ["a(rw);b"], ["a(sec=)"], ["()"]])
def test_a_slip_admits_nobody(clients):
    with pytest.raises(InvalidArgument):
        normalize_clients(clients)


def test_an_older_release_gives_no_host_more():
    hosts = ["10.0.0.1", "10.0.0.2", "10.0.0.0/30", "10.0.0.0/29", "name", "@group", "*"]
    options = ["", "(ro)", "(rw)", "(rw,no_root_squash)", "(rw,all_squash)", "(rw,sec=krb5)", "(ro,sec=sys)"]
    chance, served = random.Random(77), 0

    def matches(host):
        return ip_address(address) in ip_network(host) if host[0] == "1" else host in names

    for _ in range(2000):
        clients = [host + chance.choice(options) for host in hosts if chance.random() < 0.4] or ["*"]
        export = Export("/a", clients, *chance.choices([True, False], k=2), sec=chance.choice(["", "krb5p"]))
        old = entries.encode(export)
        assert entries.decode("export//a", old) == export and "(" not in "".join(old["clients"])
        address, names = f"10.0.0.{chance.randrange(9)}", ["*", *chance.sample(hosts, 3)]
        if any(map(matches, old["clients"])):
            served += 1
            rule = next(each for each in export.rules if matches(each.host))
            assert "krb5" not in rule.sec and not rule.all_squash
            assert old.get("read_only", False) >= rule.read_only
            assert old.get("root_squash", True) >= rule.root_squash
    assert served > 400


@pytest.mark.parametrize(
    "host", ["0.0.0.0/0", "::/0", "3dprinter", "ws[0-9].lab.test", "[^a]*.test", "@_lab"]
)
def test_each_spelling_of_etc_exports_is_a_client(host):
    assert normalize_clients([host]) == [host]


@pytest.mark.parametrize(
    "host", ["10.0.0.256", "10.0.0.l", "10.0.*", "7", "::", "[::1]", "ws[0-9", "w[;]", "-rw"]
)
def test_a_mistyped_address_or_pattern_is_no_host_name(host):
    with pytest.raises(InvalidArgument):
        normalize_clients([host])
