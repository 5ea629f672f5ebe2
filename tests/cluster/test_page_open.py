# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl page --open` and `--close`, as a client host sees them.

With CTDBPY_PICTURES=DIRECTORY, one test saves the screenshots of the README and the manual.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from ctdbpy.admin.remote.channels import PORT
from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from tests.cluster.api_server import LIMIT_S
from tests.cluster.browser import Browser
from tests.cluster.page import Page
from tests.cluster.page_screens import PICTURES
from tests.cluster.smb_sessions import open_file_in, writing

#: A node starts its server at its next health check.
FOLLOW_LIMIT_S = 180


def open_nodes(bed: Bed) -> list[str]:
    """The running nodes whose port a client can reach."""
    found = []
    for host in bed.lab.nodes:
        if bed.lab.power(host) == "on":
            address = bed.lab.address(host)
            with bed.lab.network("c0"), suppress(ConnectionRefusedError):
                socket.create_connection((address, PORT), LIMIT_S).close()
                found.append(host)
    return found


def ctl_page(bed: Bed, host: str, *options: str) -> tuple[dict[str, Any], str]:
    """The command's answer and its warnings."""
    done = bed.lab.run(host, ["ctdbctl", "--json", "page", *options], timeout_s=240)
    return json.loads(done.stdout), done.stderr


@contextmanager
def logged_in(bed: Bed, opened: dict[str, Any], ca: str = "") -> Iterator[Page]:
    """Chromium on the client host. Without the CA, its user clicks the warning away."""
    with ExitStack() as stack:
        with bed.lab.network("c0"):
            browser = stack.enter_context(Browser(1366, 768, addresses=bed.addresses, trusts=ca))
        loaded = browser.call("Page.navigate", url=opened["address"], timeout_s=LIMIT_S)
        assert loaded.get("errorText") == (None if ca else "net::ERR_CERT_AUTHORITY_INVALID")
        if not ca:
            wait_for_element(browser, "#proceed-link")
            browser.value("setTimeout(() => document.getElementById('proceed-link').click())")
        wait_for_element(browser, "#login:not([hidden])")
        page = Page(browser)
        page.type("#token", opened["token"])
        browser.press("Enter")
        page.see("#about", "may administer")
        with page.reporting():
            yield page


def wait_for_element(browser: Browser, selector: str) -> None:
    """Unlike `Browser.wait`, this outlasts the loading of another document."""

    def is_there() -> bool:
        with suppress(AssertionError):
            return bool(browser.value(f"!!document.querySelector({selector!r})", timeout_s=LIMIT_S))
        return False

    wait_until(f"the page has {selector}", is_there, timeout_s=LIMIT_S, pause_s=0.3)


@pytest.mark.release(large=True)
@pytest.mark.timeout(1200)
def test_chromium_logs_in_after_one_command_and_works_after_a_failover() -> None:
    with Bed(3, ["smb"], booted=True) as bed, ExitStack() as stack:
        lab = bed.lab
        assert "does not run" in bed.ctl("page", check=False)
        assert open_nodes(bed) == []
        lab.power_off("n2")
        wait_until("n2 is given up", lambda: all(map(bed.host_of, bed.addresses)), timeout_s=LIMIT_S)

        opened, warnings = ctl_page(bed, "n0", "--open")
        address = bed.addresses[0]
        assert opened["address"] == f"https://{address}:{PORT}/"
        assert "node 2" in warnings and open_nodes(bed) == ["n0", "n1"]
        bed.boot("n2")
        bed.wait_balanced()
        wait_until("n2 follows", lambda: "n2" in open_nodes(bed), timeout_s=FOLLOW_LIMIT_S, pause_s=1)

        pages = [stack.enter_context(logged_in(bed, opened, ca)) for ca in ("", bed.ctl("api browser-ca"))]
        first = bed.host_of(address)
        pages[0].see("#about", f"as {first} sees it")
        lab.shell(first, "systemctl enable ctdbpy-api")
        lab.power_off(first)
        wait_until("the address moves", lambda: all(map(bed.host_of, bed.addresses)), timeout_s=LIMIT_S)
        second = bed.host_of(address)
        for number, page in enumerate(pages):
            page.see("#about", f"as {second} sees it")
            page.see("#picture", "disconnected")
            page.visit("users/groups")
            page.run("group-add", group=f"after{number}")
            page.see("#list", f"@after{number}")

        closed, warnings = ctl_page(bed, second, "--close")
        assert len(closed["closed_on"]) == 2 and first in warnings
        assert open_nodes(bed) == []
        pages[0].browser.wait(
            "document.title.includes('UNKNOWN') || !document.getElementById('login').hidden"
        )
        stack.close()
        # Its server starts at boot, with the setting from before the close.
        bed.boot(first)
        lab.wait_for(first, "test -S /run/ctdb/page.socket && ctdb nodestatus", timeout_s=FOLLOW_LIMIT_S)
        assert open_nodes(bed) == []
        assert json.loads(bed.ctl("--json api list", first))["grants"] == []


@pytest.mark.long
@pytest.mark.timeout(900)
def test_without_systemd_a_server_is_restarted_and_a_stopped_node_closes_its_port() -> None:
    with Bed(3, []) as bed:
        opened, warnings = ctl_page(bed, "n0", "--open")
        assert (opened["open_on"], warnings) == ([0, 1, 2], "")
        listener = f"ss -Hltnp 'sport = {PORT}' | grep -o 'pid=[0-9]*' | head -1 | cut -d= -f2"
        pid = bed.lab.shell("n1", listener).strip()
        bed.lab.shell("n1", f"kill -KILL {pid}")
        bed.lab.wait_for(
            "n1", f'new=$({listener}); test "${{new:-{pid}}}" != {pid}', timeout_s=FOLLOW_LIMIT_S
        )

        bed.ctl("node stop 2 --yes")
        assert open_nodes(bed) == ["n0", "n1", "n2"]
        closed, warnings = ctl_page(bed, "n0", "--close")
        assert (closed["closed_on"], warnings, open_nodes(bed)) == ([0, 1, 2], "", [])


@pytest.mark.long
@pytest.mark.timeout(900)
def test_the_page_follows_a_drain_of_its_own_address_and_points_to_the_nodes_in_an_outage() -> None:
    with (
        Bed(3, []) as bed,
        logged_in(bed, ctl_page(bed, "n0", "--open")[0], bed.ctl("api browser-ca")) as page,
    ):
        address = bed.addresses[0]
        first = bed.host_of(address)
        page.visit("nodes")
        page.open("drain", first)
        page.see("#ask", f"This page uses {address}, which moves")
        assert page.submit()
        page.see("#jobs .done", "is out of service")
        page.see("#about", f"as {bed.host_of(address)} sees it")
        page.run("resume")
        bed.wait_balanced()

        page.visit("overview")
        page.see("#verdict", "✓ OK")
        holder = bed.host_of(address)
        survivor, other = sorted(set(bed.lab.nodes) - {holder})
        bed.lab.power_off(other)
        bed.lab.power_off(holder)
        page.see("#verdict", "? UNKNOWN")
        page.see_no("#page .OK")
        assert "healthy" not in page.text("#page") and "UNKNOWN" in page.browser.value("document.title")
        page.see(f'#verdict a[href="https://{bed.lab.address(survivor)}:{PORT}/"]', survivor)

        page.press("#logout")
        page.see("#login:not([hidden])")
        assert page.browser.value("localStorage.getItem('ctdbpy-key')") is None


@pytest.mark.long
@pytest.mark.timeout(1500)
def test_the_page_shows_a_nas_at_work() -> None:
    users = {"anna": "projects", "ben": "projects", "carla": "accounts"}
    with Bed(3, ["nfs"], clients=3) as bed, ExitStack() as stack:
        bed.add_users(*users)
        bed.ctl("share add projects /cluster/projects --write anna --write ben --comment 'Plans and drafts'")
        bed.ctl("share add accounts /cluster/accounts --write carla")
        bed.ctl("share add homes /cluster/homes --homes")
        bed.ctl("backup create /cluster/backup.tar.gz", check=False)
        bed.wait_balanced()
        opened, _ = ctl_page(bed, "n0", "--open", "--name", "admin")
        page = stack.enter_context(logged_in(bed, opened, bed.ctl("api browser-ca")))
        for number, (user, share) in enumerate(users.items()):
            file = open_file_in(bed.lab.network(f"c{number}"), bed.addresses[number], share, user)
            stack.enter_context(writing(file))
            # A node takes a sample each minute.
            page.see('[data-key="Clients"].chart', f"connections {number + 1}", timeout_s=FOLLOW_LIMIT_S)
        page.see('[data-key="Throughput"]', "MiB/s")
        page.see("#picture", "1 SMB client", *bed.addresses)
        page.see(".tiles", "4 served")
        save_picture(page, "page-at-work")
        page.visit("shares/smb/projects")
        page.see("#connected", "anna", "ben")
        save_picture(page, "page-share")
        page.visit("nodes")
        page.run("drain", bed.host_of(bed.addresses[1]), reason="kernel update", clients_limit_s="10 minutes")
        page.see("[id^=drain-]", "It waits for 1 open file of ben")
        save_picture(page, "page-drain")


def save_picture(page: Page, name: str) -> None:
    if PICTURES:
        page.browser.value("document.activeElement.blur()")
        page.browser.picture(Path(PICTURES, f"{name}.png"))
