# SPDX-License-Identifier: GPL-3.0-or-later
"""The week's work in the web UI, by keyboard alone. A real client confirms each effect."""

from __future__ import annotations

import json
from contextlib import closing

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD
from tests.cluster.api_server import LIMIT_S, spawn_api
from tests.cluster.page import page_of, row

pytestmark = [pytest.mark.release(large=True), pytest.mark.timeout(900)]

#: The file of a server that has had one share before it became a node.
SMB_CONF = "[global]\n[old]\npath = /cluster/old\nread only = no\n"
NEW_ADDRESS = "10.78.0.219"
#: Fails on this node while /tmp/ill exists.
SCRIPT = '#!/bin/sh\n[ "$1" != monitor ] || ! [ -e /tmp/ill ]\n'


@pytest.fixture(scope="module")
def bed():
    with Bed(3, []) as bed:
        bed.lab.shell("n0", "mkdir -m 1777 /cluster/old")
        for host in bed.lab.nodes:
            bed.lab.path(host, "/etc/samba/smb.conf").write_text(SMB_CONF)
            spawn_api(bed.lab, host)
        bed.ctl("share setup")
        bed.add_users("anna")
        bed.ctl("share add work /cluster/work --write anna")
        bed.wait_balanced()
        yield bed


@pytest.fixture
def page(bed):
    with page_of(bed.lab, "n0", "--name", "Anna Berg") as page:
        yield page


def smbclient(bed, share, command, user="anna", address=None):
    """Returns "" after a success, and otherwise what smbclient has said."""
    argv = ["smbclient", "-s", "/dev/null", f"//{address or bed.addresses[1]}/{share}", "-t", "5"]
    done = bed.lab.run(
        "c0", [*argv, "-U", f"{user}%{PASSWORD}", "-c", command], timeout_s=LIMIT_S, check=False
    )
    return done.stdout + done.stderr if done.returncode else ""


def connect(bed, address):
    with bed.lab.network("c0"):
        return closing(smb.SmbConnection(address, "work", "anna", PASSWORD))


def open_file(client, name):
    return client.call(smb.create(name, smb.READ_AND_WRITE, smb.OPEN_IF, sharing=0)).handle


def test_a_new_user_gets_a_share_which_is_renamed_and_given_a_samba_option(bed, page):
    page.follow("users")
    page.run("user-add", user="nina", password=PASSWORD)
    page.follow("shares")
    page.open("share-add")
    assert not page.submit(share="plans", path="plans", write="anna")
    page.see("#ask-result", "Cannot")
    assert page.submit(path="/cluster/plans")
    assert smbclient(bed, "plans", "put /etc/hostname draft") == ""
    assert "ACCESS_DENIED" in smbclient(bed, "plans", "ls", "nina")

    page.follow("shares/smb/plans")
    page.run("share-grant", account="nina")
    assert smbclient(bed, "plans", "put /etc/hostname draft", "nina") == ""

    page.run("share-rename", "plans", name="designs")
    page.see("#view h1", "designs")
    assert "BAD_NETWORK_NAME" in smbclient(bed, "plans", "ls")
    assert smbclient(bed, "designs", "get draft -", "nina") == ""

    page.run("share-options", option="veto files = /*.exe/\nhide files = /a,b/")
    page.see("#settings", "veto files = /*.exe/", "hide files = /a,b/")
    assert smbclient(bed, "designs", "put /etc/hostname virus.exe")
    page.run("share-options", option="hide files = /a,b/")
    assert smbclient(bed, "designs", "put /etc/hostname virus.exe") == ""

    page.follow("events", "events/changes")
    page.search("designs veto")
    page.see("#list table", "by 'Anna Berg' with the web UI")


def test_a_share_that_was_made_by_hand_is_adopted_and_then_changed(bed, page):
    page.follow("shares")
    page.see(row("old"), "made by hand", "everybody")
    page.run("share-adopt", "old")
    assert smbclient(bed, "old", "put /etc/hostname file") == ""
    page.see_no(f"{row('old')} .badge")
    page.run("share-set", "old", read_only=True)
    assert "ACCESS_DENIED" in smbclient(bed, "old", "put /etc/hostname file")


def test_a_change_in_a_terminal_appears_without_a_reload(bed, page):
    page.follow("users", "users/groups")
    bed.ctl("group add late", "n2")
    # Less than the interval at which the page asks by itself.
    page.see("#list", "@late", timeout_s=30)


def test_an_address_is_added_and_removed(bed, page):
    page.follow("nodes", "nodes/addresses")
    page.run("address-add", network=f"{NEW_ADDRESS}/24")
    page.see(row(NEW_ADDRESS), "✓ served")
    assert smbclient(bed, "work", "ls", address=NEW_ADDRESS) == ""
    page.run("address-remove", NEW_ADDRESS)
    page.see_no(row(NEW_ADDRESS))
    assert smbclient(bed, "work", "ls", address=NEW_ADDRESS)


def test_a_backup_is_made_and_listed(bed, page):
    page.follow("backups")
    page.run("backup-create", directory="/cluster/backups", passphrase="correct horse battery")
    page.see("#list table", "/cluster/backups/", "complete, with passwords")
    (file,) = bed.lab.path("n0", "/cluster/backups").glob("*.tar.gz")
    bed.lab.path("n2", "/tmp/key").write_text("correct horse battery\n")
    bed.ctl(f"backup verify /cluster/backups/{file.name} --secrets /tmp/key", "n2")
    decrypt = "gpg --homedir /tmp --batch --pinentry-mode loopback --passphrase-file /tmp/key -d"
    unpack = f"tar -xOf /cluster/backups/{file.name} --wildcards '*.gpg' | {decrypt} | tar -tz"
    assert "passdb.tdb" in bed.lab.shell("n2", unpack)


def test_a_pause_keeps_a_client_on_a_node_whose_check_fails_and_its_log_says_why(bed, page):
    bed.wait_balanced()
    script = bed.lab.path("n2", "/etc/ctdb/events/legacy/80.own.script")
    script.write_text(SCRIPT)
    script.chmod(0o755)
    (address,) = bed.holders()["n2"]
    page.follow("nodes")
    page.run("pause", minutes="5")
    page.see("#cluster", "Paused")
    with connect(bed, address) as client:
        handle = open_file(client, "paused")
        bed.lab.shell("n2", "touch /tmp/ill; ctdbctl script run monitor || true")
        page.follow("nodes/checks")
        page.see(row("80.own 2"), "error")
        client.call(smb.write(handle, 0, b"x"))
        assert bed.host_of(address) == "n2"
    page.follow("nodes")
    page.run("unpause")
    wait_until("the address moves", lambda: bed.host_of(address) not in (None, "n2"), timeout_s=LIMIT_S)

    page.follow("nodes/node/2", "events/log/2")
    page.type("#log-text", "80.own")
    page.browser.press("Enter")
    page.see(".log", "80.own")
    script.unlink()
    bed.wait_balanced()


def test_a_drain_names_who_holds_it_up_and_is_extended_given_up_and_cut(bed, page):
    def deadline():
        (drain,) = json.loads(bed.ctl("--json node list-drains"))["drains"]
        return drain["deadline_at"]

    def begin():
        page.follow("nodes")
        page.run("drain", "n1", reason="new disk", clients_limit_s="10 minutes")
        page.see("#drain-1", "Anna Berg", "new disk", "/cluster/work/held", "anna", "are cut off")

    bed.wait_balanced()
    with connect(bed, bed.holders()["n1"][0]) as client, page_of(bed.lab, "n2") as other:
        handle = open_file(client, "held")
        begin()
        page.browser.call("Page.reload")
        other.see("#jobs .running", "Start maintenance", "Anna Berg")
        other.see("#view", "It waits for 1 open file of anna")
        page.see("#jobs .running", "Start maintenance")

        first = deadline()
        page.run("drain-extend", seconds="1 hour")
        page.see("#drain-1", "In 1 h")
        assert deadline() > first

        page.run("drain-give-up")
        page.see("#details", "healthy")
        client.call(smb.write(handle, 0, b"x"))

        begin()
        page.run("drain-cut")
        page.see("#drain-1", "you can patch or restart it")
        other.see("#jobs .done", "out of service", "/cluster/work/held")
        with pytest.raises(ConnectionError):
            client.call(smb.write(handle, 0, b"x"))
    page.run("resume")
    bed.wait_balanced()
    assert smbclient(bed, "work", "ls", address=bed.holders()["n1"][0]) == ""


def test_a_locked_file_is_explained_and_closed_by_force(bed, page):
    with connect(bed, bed.addresses[0]) as client:
        handle = open_file(client, "budget on node 1.xlsx")
        page.follow("clients")
        page.see("#list", "anna", "work", bed.lab.address("c0"))
        page.follow("clients/files")
        page.see("#list", "denies read, write")
        page.open("why-file", "/cluster/work/budget")
        page.see("#ask", "denied by anna")
        page.cancel()
        page.open("close", "/cluster/work/budget")
        page.see("#ask-body", "/cluster/work/budget on node 1.xlsx", "unsaved changes")
        assert page.submit()
        page.see("#list", "No open file was found")
        with pytest.raises(smb.SmbError, match="FILE_CLOSED"):
            client.call(smb.write(handle, 0, b"late"))
