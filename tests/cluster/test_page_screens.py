# SPDX-License-Identifier: GPL-3.0-or-later
"""Each view of the web UI with an empty, a healthy and a broken cluster."""

from __future__ import annotations

import shlex
from contextlib import ExitStack, closing
from urllib.parse import quote

import pytest

from ctdbpy.lab.bed import EXPORT, Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD
from tests.cluster.api_server import spawn_api
from tests.cluster.page import MARKUP, VIEWS, page_of, row
from tests.cluster.page_screens import screen_faults

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800), pytest.mark.programs("npm")]

#: Such a name is valid for a file, by SMB too. Samba refuses angle brackets there.
FILE = "notes on node 1 &lt;b&gt; --force.txt"
FOLDER = "/cluster/<img src=x>"
SECRET = "very-s3cret-w0rd"
SCRIPT = f"""\
#!/bin/sh
[ "$1" = monitor ] || exit 0
echo "{MARKUP}"
! [ -e /tmp/ill ]
"""
#: The part of the overview that is below the screen.
HIDDEN_HEIGHT = "((view) => view.scrollHeight - view.clientHeight)(document.getElementById('view'))"


def look_at_all(page, state, *more):
    faults = []
    for view in (*VIEWS, *more):
        page.visit(view)
        faults += screen_faults(page, f"{state}-{view}")
        if page.browser.value("document.querySelectorAll('img, b b, pre *, .log b').length"):
            faults.append(f"{view} has made markup of a text")
        if view == "overview" and (height := page.browser.value(HIDDEN_HEIGHT)):
            faults.append(f"{height} pixels of the {state} overview are below the screen")
    assert "hacked" not in page.browser.value("document.title").replace(MARKUP, "")
    return faults


def fill(bed):
    bed.add_export()
    bed.add_lun()
    bed.add_users("anna", "ben")
    for line in (
        f"user set anna --description {shlex.quote(MARKUP)}",
        f"share add projects {shlex.quote(FOLDER)} --write anna --read ben --comment {shlex.quote(MARKUP)}",
        f"share add public /cluster/public --option 'magic script={SECRET}'",
        "group add sales",
    ):
        bed.ctl(line)
    bed.lab.shell(
        "n0", f"echo json://admin:{SECRET}@{bed.lab.address('c0')}:1/ | ctdbctl alert add hook --url-file -"
    )
    bed.ctl("alert test hook", check=False)
    bed.ctl("alert remove hook --yes")
    bed.lab.shell(
        "n0", f"echo json://admin:{SECRET}@{bed.lab.address('c0')}:1/ | ctdbctl alert add chat --url-file -"
    )
    for host in bed.lab.nodes:
        script = bed.lab.path(host, "/etc/ctdb/events/legacy/80.own.script")
        script.write_text(SCRIPT)
        script.chmod(0o755)
    bed.wait_balanced()


def test_each_view_fits_all_screens_keeps_text_as_text_and_lets_a_viewer_only_look():
    with Bed(3, []) as bed, ExitStack() as stack:
        lab = bed.lab
        spawn_api(lab, "n0")
        page = stack.enter_context(page_of(lab))
        page.see("#view", "None yet")
        faults = look_at_all(page, "empty")

        fill(bed)
        with lab.network("c0"):
            anna = stack.enter_context(
                closing(smb.SmbConnection(bed.holders()["n1"][0], "projects", "anna", PASSWORD))
            )
        anna.call(smb.create(FILE, smb.READ_AND_WRITE, smb.OPEN_IF, sharing=0))
        page.visit("backups")
        page.run("backup-create", passphrase=SECRET)
        pages = ("shares/smb/projects", f"shares/nfs/{quote(EXPORT, safe='')}")
        faults += look_at_all(page, "healthy", *pages)
        for view, text in (
            ("users", MARKUP),
            ("shares", MARKUP),
            ("nodes/checks", MARKUP),
            ("events/changes", "<img"),
        ):
            page.visit(view)
            page.see("#list, #scripts", text)
        faults += look_at_dialogs(page)

        page.visit("nodes")
        page.run("drain", "n1", reason=MARKUP, clients_limit_s="1 hour")
        page.see("#drain-1", MARKUP, f"{FOLDER}/{FILE}")
        faults += screen_faults(page, "drain")
        page.run("drain-give-up")

        lab.shell("n1", "touch /tmp/ill; ctdbctl script run monitor || true")
        lab.power_off("n2")
        page.visit("nodes")
        page.see(row("n1"), "unhealthy", MARKUP)
        page.see(row("n2"), "disconnected")
        faults += look_at_all(page, "broken", *pages)
        page.visit("events/log/1")
        page.see(".log", MARKUP)
        look_as_a_viewer(bed, pages)

        lab.power_off("n1")
        page.see("#verdict", "ERROR")
        faults += look_at_all(page, "outage")
        assert not faults, "\n".join(faults)


def look_at_dialogs(page):
    faults = []
    for view, action, subject, text in (
        ("shares", "share-add", None, "required"),
        ("shares", "share-set", "projects", "Who may write"),
        ("users", "user-add", None, "Show"),
        ("clients/files", "close", FOLDER, f"'{FOLDER}/{FILE}'"),
        ("nodes", "drain", "n1", FILE),
        ("nodes", "node-add", None, "ctdbctl node add"),
    ):
        page.visit(view)
        page.open(action, subject)
        page.see("#ask", text)
        faults += screen_faults(page, f"dialog-{action}")
        page.cancel()
    return faults


def look_as_a_viewer(bed, pages):
    with page_of(bed.lab, "n0", "--role", "view") as viewer:
        for view in (*VIEWS, *pages, "shares/smb/public", "events/log/1"):
            viewer.visit(view)
            assert SECRET not in viewer.text("#view"), view
            assert viewer.browser.value("document.querySelectorAll('#view [data-action]').length") == 0
            for index in range(viewer.browser.value("document.querySelectorAll('[data-menu]').length")):
                offered = viewer.browser.value(
                    f"(document.querySelectorAll('[data-menu]')[{index}].click(), "
                    "[...document.getElementById('menu').children].map((each) => each.dataset.action))"
                )
                assert set(offered) <= {"address-why", "why-file"}, view
                viewer.browser.press("Escape")
        viewer.visit("events/log")
        for source, location in (("API and web UI", "api"), ("Samba", "smbd")):
            viewer.select("#log-source", source)
            viewer.see("#list > .note", "From ", location)
            assert SECRET not in viewer.text("#view")
