# SPDX-License-Identifier: GPL-3.0-or-later
"""What the web UI says of a cluster with faults, in Chromium."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing

import pytest

from ctdbpy.admin.remote.channels import PORT
from ctdbpy.admin.remote.credentials import Credentials
from ctdbpy.client.connection import DEFAULT_SOCKET
from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD
from tests.cluster.api_server import LIMIT_S, login_link, spawn_api
from tests.cluster.browser import Browser
from tests.cluster.page import MARKUP, Page, open_page, row

pytestmark = pytest.mark.timeout(600)

NAMES = ("alpha", "beta", "gamma")
#: The file of a server that has had one share before it became a node.
SMB_CONF = "[global]\n[share]\npath = /cluster/share\nread only = no\n"
#: Logs in with a token, and prints the status and the cookie.
LOG_IN = """
import ssl, sys, urllib.request
context = ssl.create_default_context(cadata=sys.argv[3])
context.verify_flags |= ssl.VERIFY_X509_STRICT
headers = {"Content-Type": "application/json"}
asked = urllib.request.Request(sys.argv[1] + "/login", sys.argv[2].encode(), headers)
answer = urllib.request.urlopen(asked, context=context, timeout=10)
print(answer.status, answer.headers["Set-Cookie"])
"""


@pytest.fixture(scope="class")
def bed(request: pytest.FixtureRequest) -> Iterator[Bed]:
    """Three nodes with names, and the page on the first one. Only the tests of a class share them."""
    with Bed(3, [], clients=2, node_names=NAMES, init_options=getattr(request, "param", ())) as bed:
        spawn_api(bed.lab, "n0")
        bed.lab.wait_for("n0", "test -S /run/ctdb/page.socket")
        yield bed


@pytest.fixture
def share_by_hand(bed: Bed) -> None:
    bed.lab.shell("n0", "mkdir -m 1777 /cluster/share")
    for host in bed.lab.nodes:
        bed.lab.path(host, "/etc/samba/smb.conf").write_text(SMB_CONF)
    bed.ctl("share setup")
    bed.wait_balanced()


@pytest.fixture
def link(bed: Bed) -> Iterator[str]:
    with login_link(bed.lab.path("n0", DEFAULT_SOCKET)) as link:
        yield link


@pytest.fixture
def page(link: str) -> Iterator[Page]:
    with open_page(link) as page:
        yield page


def lane(name: object) -> str:
    """JavaScript for the verdicts in a lane of the timeline, since it was first OK."""
    bars = f"[...document.querySelectorAll('[data-lane=\"{name}\"] rect')]"
    return f"{bars}.map((bar) => bar.classList[0]).join(' ').replace(/^.*?OK/, 'OK')"


def connect(lab: Lab, client: str, address: str, share: str, user: str) -> closing[smb.SmbConnection]:
    with lab.network(client):
        return closing(smb.SmbConnection(address, share, user, PASSWORD))


def open_file(client: smb.SmbConnection, name: str, sharing: int = smb.SHARE_ALL) -> bytes:
    return client.call(smb.create(name, smb.READ_AND_WRITE, smb.OPEN_IF, sharing=sharing)).handle


class TestOnOneCluster:
    @pytest.mark.long
    def test_a_link_works_once(self, page: Page, link: str) -> None:
        assert page.browser.value("location.hash") == ""
        with Browser() as second:
            second.go(link)
            Page(second).see("#login-why", "not valid")
            assert second.value("document.getElementById('view').innerText") == ""

    @pytest.mark.release(large=True)
    def test_over_the_network_a_token_logs_in(self, bed: Bed) -> None:
        lab = bed.lab
        wait_until(
            "the API listens",
            lambda: "listening" in lab.path("n0", "/var/log/ctdb/api.log").read_text(),
            timeout_s=20,
        )
        bed.ctl("api grant anna --token -o /run/anna.pem")
        credentials = Credentials.parse(lab.path("n0", "/run/anna.pem").read_text(), "anna.pem")
        token = credentials.token
        url = f"https://{lab.address('n0')}:{PORT}"

        def log_in(given: str) -> subprocess.CompletedProcess[str]:
            argv = [sys.executable, "-c", LOG_IN, url, json.dumps({"token": given}), credentials.authority]
            return lab.run("n1", argv, timeout_s=20, check=False)

        told = log_in(token).stdout
        assert told.startswith("200") and "Secure" in told and "HttpOnly" in told
        assert "401" in log_in(token[:-2]).stderr

    @pytest.mark.long
    def test_an_address_is_explained_and_moved_with_the_mouse(self, bed: Bed, page: Page) -> None:
        address = bed.addresses[0]
        page.browser.click(f'[data-menu="{address}"]')
        page.browser.click("#menu [data-action=address-why]")
        page.see("#ask-body", "Why")
        page.browser.click("#ask-cancel")
        source = bed.host_of(address)
        page.browser.click(f'[data-menu="{address}"]')
        page.browser.click("#menu [data-action=move]")
        page.browser.click("#ask [data-submit]")
        page.see("#jobs .done", "Move address")
        target = bed.host_of(address)
        assert target != source
        page.see(f'#picture [data-key="node {bed.lab.nodes.index(target)}"]', address)
        bed.ctl("ip distribute")

    @pytest.mark.long
    def test_a_long_list_is_searched_sorted_and_paged(self, bed: Bed, page: Page) -> None:
        users = "".join(f"- {{name: u{n}, groups: [{'sales' * (n == 77)}]}}\n" for n in range(120))
        bed.lab.path("n0", "/tmp/nas.yaml").write_text(f"groups: [{{name: sales}}]\nusers:\n{users}")
        bed.ctl("apply /tmp/nas.yaml")
        page.follow("users")
        page.see(".toolbar", "50 of 120")
        page.press("th:first-child .sort")
        page.press(".toolbar button:last-child")
        page.see("tbody tr:first-child", "u50")
        page.press("th:first-child .sort")
        page.see("tbody tr:first-child", "u119")
        page.search("@SALES")
        page.see(".list", "1 found", "u77")

    @pytest.mark.long
    def test_a_share_is_failing_only_for_a_finding_about_its_protocol(self, page: Page) -> None:
        for cause, services, words in (
            ("storage", ["smb", "nfs"], "may be failing"),
            ("storage", ["iscsi"], "served"),
            ("address_unserved", ["smb", "nfs", "iscsi"], "partly served"),
        ):
            verdict = {"findings": [{"level": "ERROR", "cause": cause, "text": MARKUP, "services": services}]}
            status = json.dumps({"verdict": verdict, "nodes": [{"addresses": ["192.0.2.2"]}]})
            found = page.browser.value(
                "(async () => { const { state } = await import('./store.js');"
                "const { stateOfServed } = await import('./parts/states.js');"
                f"const real = state.status; state.status = {status};"
                "try { return stateOfServed({ path: '/b' }, 'smb', true); }"
                "finally { state.status = real; } })()"
            )
            assert found["words"] == words

    @pytest.mark.long
    def test_a_file_that_other_nodes_compete_for_is_named(
        self, bed: Bed, share_by_hand: None, page: Page
    ) -> None:
        lab = bed.lab
        bed.add_users("anna")
        page.visit("clients/files")
        with (
            connect(lab, "c0", lab.address("n1"), "share", "anna") as one,
            connect(lab, "c1", lab.address("n2"), "share", "anna") as other,
        ):

            def compete() -> bool:
                for client in [one, other] * 10:
                    client.call(smb.close(open_file(client, "hot.db")))
                return "/cluster/share/hot.db" in page.text("#contested")

            open_file(one, "hot.db")
            wait_until("the hot record has a file name", compete, timeout_s=LIMIT_S)
        page.see("#contested", "None at the moment")


@pytest.mark.long
def test_a_lost_node_is_shown_with_the_reason(bed: Bed, page: Page) -> None:
    page.visit("shares")
    page.see("#list", "Nothing is shared")  # Debian's [homes] is no failing share.
    page.visit("nodes")
    bed.lab.power_off("n2")
    page.see(row("gamma"), "disconnected", "is silent")
    page.visit("events")
    page.see(".incident", "Warning", "so far")
    page.press(".incident summary")
    page.see(".incident table", "gamma", "address: ")


# The second path would hide the cut.
@pytest.mark.long
@pytest.mark.parametrize("bed", [["--no-second-path"]], indirect=True, ids=["one path"])
def test_the_timeline_blames_only_the_node_that_was_cut_off(bed: Bed, page: Page) -> None:
    browser = page.browser
    page.visit("events")
    browser.wait(f"{lane('service')}.endsWith('OK')")
    # The page's own node is cut off, so it learns only afterwards that the others have served.
    bed.lab.cut("n0", "private")
    page.see("#verdict", "This node is cut off")
    bed.cluster.wait_healthy(["n1", "n2"])
    browser.wait(f"{lane(1)}.endsWith('UNKNOWN')")
    bed.lab.mend("n0")
    browser.wait(f"/ERROR.*OK$/.test({lane(0)}) && /WARNING.*OK$/.test({lane('service')})", timeout_s=LIMIT_S)
    for other in (1, 2):
        browser.wait(f"!/ERROR|UNKNOWN/.test({lane(other)}) && {lane(other)}.endsWith('OK')")


@pytest.mark.long
def test_the_title_of_a_hidden_tab_follows_the_verdict(bed: Bed, page: Page) -> None:
    browser = page.browser

    def hide() -> None:
        browser.call("Target.createTarget", url="about:blank")
        browser.wait("document.hidden")

    page.see("title", "✓ OK")
    hide()
    for name in NAMES:
        bed.ctl(f"node disable {name} --yes")
    page.see("title", "✕ ERROR")
    browser.call("Page.bringToFront")
    page.see(".tiles", "Outage")
    hide()
    bed.lab.power_off("n0")
    page.see("title", "? UNKNOWN")
    browser.go("about:blank")
    browser.log[:] = [each for each in browser.log if "net::ERR" not in each]


@pytest.mark.long
def test_a_question_warns_if_the_majority_would_end_by_now(bed: Bed, page: Page) -> None:
    page.visit("nodes")
    page.open("shutdown", "beta")
    assert "Warning" not in page.text("#ask")
    bed.stop_daemon("n2")
    page.see(row("gamma"), "disconnected")
    assert not page.submit()
    page.see("#ask", "Warning", "majority", "Shut down anyway")
    assert "disconnected" not in page.text(row("beta"))
    assert page.submit()
    page.see("#jobs", "Warning", "majority")


@pytest.mark.long
def test_maintenance_a_full_share_and_an_outage_are_told_apart(
    bed: Bed, share_by_hand: None, page: Page
) -> None:
    def see_in(view: str, *texts: str) -> None:
        page.visit(view)
        page.see("#view", *texts)

    lab = bed.lab
    page.visit("nodes")
    page.run("drain", "gamma", reason="new disk")
    page.see("#drain-2", "Begun by root", "new disk", "you can patch")
    page.see("title", "✓ OK")
    see_in("events", "Maintenance", "Started in")
    page.browser.wait(f"{lane(2)}.endsWith('MAINTENANCE')")
    page.visit("nodes")
    page.run("resume")

    for host in lab.nodes:
        lab.shell(host, "mount -t tmpfs -o size=8m small /cluster/share; fallocate -l 8M /cluster/share/all")
    page.see("title", "✕ ERROR", "full")
    page.see("#verdict", "3 of 3 nodes in service")
    see_in("overview", "ailing", "Storage error", "so far")
    see_in("shares", "failing", "100 % used")
    see_in("nodes/checks", "reports a problem")
    for host in lab.nodes:
        lab.shell(host, "rm /cluster/share/all")
    see_in("shares", "✓ served", "8 MiB free")
    page.visit("events")
    page.browser.wait(f"{lane('service')}.endsWith('OK')", timeout_s=LIMIT_S)

    lab.power_off("n1")
    lab.power_off("n2")
    see_in("overview", "Not served", "Outage", "so far", "does not serve", "not serving")
    see_in("clients", "annot list")
    bed.boot("n1")
    lab.shell("n1", "mount -t tmpfs -o size=8m small /cluster/share")
    see_in("shares", "✓ served")
    see_in("events", "Outage", "does not serve")
    page.browser.wait(
        f"/ERROR.*WARNING$/.test({lane('service')}) && {lane(0)}.endsWith('OK')", timeout_s=LIMIT_S
    )
    page.see("#verdict", "2 of 3 nodes in service")


@pytest.mark.long
def test_a_move_keeps_its_client_and_the_page_names_the_files_before_it_cuts(
    bed: Bed, share_by_hand: None, page: Page
) -> None:
    address = bed.holders()["n2"][0]
    bed.add_users("anna")
    with connect(bed.lab, "c0", address, "share", "anna") as anna:
        handle = open_file(anna, "plan")
        page.visit("nodes/addresses")
        page.open("move", address)
        page.see("#ask-body", "SMB clients stay on their node")
        assert page.submit(node="beta")
        page.see("#jobs .done", "1 SMB client stays")
        page.see("title", "✓ OK")

        page.open("distribute")
        assert not page.submit(now=True)
        page.see("#ask", "/cluster/share/plan", "anyway")
        page.cancel()

        page.open("address-why", address)
        page.see("#ask-body", "Forwarded to gamma")
        page.cancel()
        page.open("move", address)
        assert not page.submit(node="alpha", now=True)
        page.see("#ask-body", "this breaks", "/cluster/share/plan")
        anna.call(smb.write(handle, 0, b"x"))
        assert page.submit()
        with pytest.raises(ConnectionError):
            anna.call(smb.write(handle, 0, b"x"))
