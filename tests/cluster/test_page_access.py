# SPDX-License-Identifier: GPL-3.0-or-later
"""Effective access in the web UI, with Chromium and a real SMB client."""

from __future__ import annotations

from contextlib import closing

import pytest

from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD
from tests.cluster.api_server import spawn_api
from tests.cluster.page import page_of, row
from tests.cluster.people import by_smb

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

MARKUP = "<img src=x>"
WRITE_CELL = '#access [data-key="erik SMB"] [data-title=Write]'
SET_UP = f"""
ctdbctl group add hr
echo {PASSWORD} | ctdbctl user add erik --password-file -
install -d -m 2775 -g users /cluster/firm
install -d -m 2770 -g hr /cluster/firm/payroll '/cluster/firm/{MARKUP}'
ctdbctl share add firm /cluster/firm --option 'invalid users=root'
for user in anna ben; do echo {PASSWORD} | ctdbctl user add $user --group hr --password-file -; done
install -d -m 750 /cluster/pay; install -m 640 /etc/passwd /cluster/pay/file
ctdbctl share add pay /cluster/pay --write anna --write ben --with-files --hosts-allow 10.78.0.0/24
"""


def can_write(bed):
    try:
        with (
            bed.lab.network("c0"),
            closing(smb.SmbConnection(bed.addresses[0], "firm", "erik", PASSWORD)) as client,
        ):
            client.call(smb.create("payroll\\new", smb.WRITE_DATA, smb.OPEN_IF))
    except smb.SmbError:
        return False
    return True


def test_an_administrator_finds_out_why_a_user_cannot_write_to_a_folder():
    with Bed(1, services=()) as bed:
        spawn_api(bed.lab, "n0")
        bed.lab.shell("n0", SET_UP)
        assert not can_write(bed)
        with page_of(bed.lab) as page:
            page.visit("shares")
            page.see(row("firm"), "read and write: everybody", "refused: root")
            find_the_cause(page)
            grant_after_a_dry_run(page, bed)
            disable_and_enable(page, bed)
            change_the_lists(page, bed)
            change_the_groups(page, bed)


def ask(page, **entries):
    for name, text in entries.items():
        page.type(f"#access-{name}", text)
    page.browser.press("Enter")


def find_the_cause(page):
    page.follow("shares/smb/firm")
    page.see(WRITE_CELL, "yes", "'@users' has rwx")
    page.see("#access", "guests", "'guest ok = no'")
    ask(page, user="erik", path="payroll")
    page.see(WRITE_CELL, "no", "on '/cluster/firm/payroll', others have ---")

    ask(page, path=MARKUP)
    page.see(WRITE_CELL, MARKUP)
    ask(page, user=MARKUP)
    page.see("#access .callout", f"Cannot find '{MARKUP}'")
    ask(page, user="", path="")


def grant_after_a_dry_run(page, bed):
    page.open("share-grant")
    assert not page.submit(account="eric")
    page.see("#ask-result", "'eric'")
    assert not page.submit(account="erik")
    page.see("#ask-preview", "left alone", "payroll", MARKUP)
    # Other entries need another dry run.
    assert not page.submit(include_closed=True)
    page.see("#ask-preview", "erik", "gains write", "payroll", MARKUP)
    assert not can_write(bed)
    assert page.submit()
    page.see("#jobs", "'erik' may write")
    assert can_write(bed)

    page.open("share-revoke")
    assert not page.submit(account="erik")
    page.see("#ask-preview", "loses write", "can still")
    page.cancel()
    assert can_write(bed)


def disable_and_enable(page, bed):
    page.visit("users")
    page.run("user-disable", "erik")
    page.see(row("erik"), "disabled")
    assert not can_write(bed)
    page.visit("shares/smb/firm")
    page.see(WRITE_CELL, "the account is disabled")

    page.visit("users")
    page.run("user-enable", "erik")
    assert can_write(bed)


def change_the_lists(page, bed):
    def rights():
        return [by_smb(bed, bed.addresses[0], "pay", user, "file") for user in ("anna", "ben", "erik")]

    page.visit("shares")
    page.open("share-set", "pay")
    assert page.entry("write") == "anna, ben"
    bed.ctl("share revoke pay ben")
    assert not page.submit(write="anna, ben, erik")
    page.see("#ask-result", "it was changed since you have read it")
    page.cancel()
    page.open("share-set", "pay")
    assert page.entry("write") == "anna"
    assert page.submit(write="anna, erik")
    page.see("#jobs", "for 'erik', changed 2 of 2")
    assert rights() == ["rw", "-", "rw"]

    page.open("share-set", "pay")
    assert not page.submit(write=" ", hosts_allow=" ")
    page.see("#ask-preview", "all users may connect", "all addresses")
    assert "erik" in bed.ctl("share list")
    assert page.submit()
    page.see("#jobs", "all users may connect now")
    assert rights() == ["-", "-", "-"] and "hosts allow" not in bed.ctl("dump")


def change_the_groups(page, bed):
    bed.ctl("group add audit")
    page.visit("users")
    page.open("user-set", "anna")
    assert page.entry("add_group") == "hr"
    assert page.submit(add_group="@HR, @audit, users")
    assert sorted(bed.lab.shell("n0", "id -Gn anna").split()) == ["audit", "hr", "users"]
