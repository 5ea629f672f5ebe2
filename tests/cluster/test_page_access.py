# SPDX-License-Identifier: GPL-3.0-or-later
"""Effective access in the web UI, with Chromium and a real SMB client."""

from __future__ import annotations

from contextlib import closing

import pytest

from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD
from tests.cluster.api_server import (
    check_screens,
    dismiss_tasks,
    login_link,
    open_page,
    see,
    spawn_api,
    submit,
)
from tests.cluster.people import by_smb

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

MARKUP = "<img src=x>"
WRITE_CELL = '#access-rows [data-key="erik SMB"] [data-title=Write]'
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
        with login_link(bed.lab.path("n0", "/run/ctdb/ctdbd.socket")) as link, open_page(link) as browser:
            see(browser, "#share-list", "read, write", "all users", "refused: root")
            find_the_cause(browser)
            grant_after_a_dry_run(browser, bed)
            disable_and_enable(browser, bed)
            change_the_lists(browser, bed)
            change_the_groups(browser, bed)


def find_the_cause(browser):
    browser.click("[data-form=share-access][data-subject=firm]")
    see(browser, WRITE_CELL, "yes", "'@users' has rwx")
    see(browser, "#access-rows", "guests", "'guest ok = no'")
    check_screens(browser, "access")
    submit(browser, user="erik", path="payroll")
    see(browser, WRITE_CELL, "no", "on '/cluster/firm/payroll', others have ---")

    submit(browser, path=MARKUP)
    see(browser, WRITE_CELL, MARKUP)
    submit(browser, user=MARKUP)
    see(browser, "#access-rows [role=alert]", f"cannot find '{MARKUP}'")
    browser.click("#ask-cancel")


def grant_after_a_dry_run(browser, bed):
    browser.click("[data-form=share-grant][data-subject=firm]")
    submit(browser, account="eric")
    see(browser, "#ask-result", "'eric'")
    submit(browser, account="erik")
    see(browser, "#ask-preview", "left alone", "payroll", MARKUP)
    # Other entries need another dry run.
    browser.click("#field-include_closed")
    submit(browser)
    see(browser, "#ask-preview", "erik", "gains write", "payroll", MARKUP)
    check_screens(browser, "dry-run")
    assert not can_write(bed)
    submit(browser)
    see(browser, "#tasks", "'erik' may write")
    assert can_write(bed)

    browser.click("[data-form=share-revoke][data-subject=firm]")
    submit(browser, account="erik")
    see(browser, "#ask-preview", "loses write", "can still")
    browser.click("#ask-cancel")
    assert can_write(bed)


def disable_and_enable(browser, bed):
    browser.click("[data-form=user-disable][data-subject=erik]")
    submit(browser)
    see(browser, "#tasks", "is disabled")
    see(browser, "#user-list", "disabled")
    assert not can_write(bed)
    browser.click("[data-form=share-access][data-subject=firm]")
    see(browser, WRITE_CELL, "the account is disabled")
    browser.click("#ask-cancel")

    check_screens(browser, "disabled")
    browser.click("[data-form=user-enable][data-subject=erik]")
    submit(browser)
    see(browser, "#tasks", "is enabled")
    assert can_write(bed)


def open_form(browser, name, subject, field):
    dismiss_tasks(browser)
    browser.click(f"[data-form={name}][data-subject={subject}]")
    return browser.wait(f"[document.querySelector('#field-{field}').value]")[0]


def change_the_lists(browser, bed):
    def rights():
        return [by_smb(bed, bed.addresses[0], "pay", user, "file") for user in ("anna", "ben", "erik")]

    assert open_form(browser, "share-set", "pay", "write") == "anna, ben"
    bed.ctl("share revoke pay ben")
    submit(browser, write="anna, ben, erik")
    see(browser, "#ask-result", "it was changed since you have read it")
    browser.click("#ask-cancel")
    assert open_form(browser, "share-set", "pay", "write") == "anna"
    submit(browser, write="anna, erik")
    see(browser, "#tasks", "for 'erik', changed 2 of 2")
    assert rights() == ["rw", "-", "rw"]

    open_form(browser, "share-set", "pay", "write")
    submit(browser, write=" ", hosts_allow=" ")
    see(browser, "#ask-preview", "all users may connect", "all addresses")
    assert "erik" in bed.ctl("share list")
    submit(browser)
    see(browser, "#tasks", "all users may connect now")
    assert rights() == ["-", "-", "-"] and "hosts allow" not in bed.ctl("dump")

    dismiss_tasks(browser)
    browser.click("[data-form=share-rename][data-subject=pay]")
    submit(browser, name="wages")
    see(browser, "#share-list", "wages")


def change_the_groups(browser, bed):
    bed.ctl("group add audit")
    assert open_form(browser, "user-set", "anna", "group") == "hr"
    submit(browser, group="@HR, @audit, users")
    see(browser, "#tasks", "'anna' is changed")
    assert sorted(bed.lab.shell("n0", "id -Gn anna").split()) == ["audit", "hr", "users"]
