# SPDX-License-Identifier: GPL-3.0-or-later
"""The web UI in Chromium, in front of real daemons and Samba.

With CTDBPY_PICTURES=DIRECTORY, the tests save screenshots.
"""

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
from ctdbpy.lab.stack import booted
from ctdbpy.lab.stack.domain import ADMIN_PASSWORD
from tests.cluster.api_server import (
    LIMIT_S,
    check_screens,
    dismiss_tasks,
    login_link,
    open_page,
    see,
    spawn_api,
    submit,
)
from tests.cluster.browser import Browser
from tests.cluster.installed import has_account, init_cluster

pytestmark = pytest.mark.timeout(600)

NAMES = ("alpha", "beta", "gamma")
MARKUP = "<img src=x onerror=document.title='hacked'> & <b>smbd</b>"
#: Its output looks like markup. It fails while /tmp/ill exists.
SCRIPT = f"""\
#!/bin/sh
[ "$1" = monitor ] || exit 0
echo "{MARKUP}"
! [ -e /tmp/ill ]
"""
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
def own_script(bed: Bed) -> Iterator[None]:
    scripts = [bed.lab.path(host, "/etc/ctdb/events/legacy/80.own.script") for host in bed.lab.nodes]
    for script in scripts:
        script.write_text(SCRIPT)
        script.chmod(0o755)
    bed.on_all_nodes(lambda host: bed.ctl("script run monitor", host, check=False))
    yield
    for script in scripts:
        script.unlink()


@pytest.fixture
def link(bed: Bed) -> Iterator[str]:
    with login_link(bed.lab.path("n0", DEFAULT_SOCKET)) as link:
        yield link


@pytest.fixture
def browser(link: str) -> Iterator[Browser]:
    with open_page(link) as browser:
        # Each list that arrives moves the buttons below it.
        browser.wait("!document.body.innerText.includes('Asking for')", timeout_s=LIMIT_S)
        yield browser


def lane(name: object) -> str:
    """JavaScript for the verdicts in a lane of the timeline, since it was first OK."""
    bars = f"[...document.querySelectorAll('[data-lane=\"{name}\"] rect')]"
    return f"{bars}.map((bar) => bar.classList[0]).join(' ').replace(/^.*?OK/, 'OK')"


def row(name: str) -> str:
    """JavaScript for the text of a node's row."""
    rows = "[...document.querySelectorAll('.nodes tbody tr')]"
    return f"{rows}.find((row) => row.innerText.startsWith('{name}')).innerText"


def connect(lab: Lab, client: str, address: str, share: str, user: str) -> closing[smb.SmbConnection]:
    with lab.network(client):
        return closing(smb.SmbConnection(address, share, user, PASSWORD))


def open_file(client: smb.SmbConnection, name: str, sharing: int = smb.SHARE_ALL) -> bytes:
    return client.call(smb.create(name, smb.READ_AND_WRITE, smb.OPEN_IF, sharing=sharing)).handle


class TestOnOneCluster:
    @pytest.mark.long
    def test_a_link_works_once(self, browser: Browser, link: str) -> None:
        assert browser.value("location.hash") == ""
        with Browser() as second:
            second.go(link)
            told = second.wait("document.getElementById('login-why').textContent")
            assert "not valid" in told
            assert second.value("document.querySelectorAll('.nodes tr').length") == 0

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
    def test_output_of_scripts_stays_text(self, own_script: None, browser: Browser) -> None:
        outputs = "[...document.querySelectorAll('#script-list pre')]"
        browser.wait(f"{outputs}.some((each) => each.textContent.includes({json.dumps(MARKUP)}))")
        assert browser.value("document.querySelectorAll('main img, pre *').length") == 0
        assert "hacked" not in browser.value("document.title")

    @pytest.mark.long
    def test_an_address_is_moved_by_a_click(self, bed: Bed, browser: Browser) -> None:
        address = bed.addresses[0]
        host = browser.wait(
            f"document.querySelector('[data-address=\"{address}\"]').closest('tr').querySelector('.name').textContent"
        )
        target = next(number for number, name in enumerate(NAMES) if name != host)
        browser.click(f'[data-address="{address}"]')
        see(browser, "#ask-body", "Why:")
        browser.click(f'[data-move][data-node="{target}"]')
        browser.wait(f"{row(NAMES[target])}.includes('{address}')")
        found = json.loads(bed.ctl("--json ip list"))
        assert {each["address"]: each["node"] for each in found["addresses"]}[address] == target

    @pytest.mark.long
    def test_a_node_is_disabled_and_resumed_by_keyboard(self, browser: Browser) -> None:
        browser.wait(f"{row('beta')}.includes('healthy')")
        browser.value("document.querySelector('[data-menu=\"1\"]').focus()")
        browser.press("Enter", 13, "\r")
        browser.wait("document.getElementById('ask').open")
        browser.value("document.querySelector('#other-ways summary').focus()")
        browser.press("Enter", 13, "\r")
        browser.value("document.querySelector('#ask [data-act=disable]').focus()")
        browser.press("Enter", 13, "\r")
        question = browser.wait(
            "document.querySelector('#ask [data-sure]') && document.getElementById('ask-body').innerText"
        )
        assert "Node beta will serve no public addresses" in question
        browser.value("document.querySelector('#ask [data-sure]').focus()")
        browser.press("Enter", 13, "\r")
        browser.wait(f"{row('beta')}.includes('disabled') && {row('beta')}.includes('none')")
        browser.wait("document.getElementById('tasks').innerText.includes('is disabled')")
        dismiss_tasks(browser)
        browser.click('.nodes [data-act="resume"][data-node="1"]')
        browser.wait(f"{row('beta')}.includes('healthy')")

    @pytest.mark.long
    def test_a_recovery_is_run_by_a_click(self, bed: Bed, browser: Browser) -> None:
        before = bed.ctl("--only generation cluster lmasters")
        browser.click("[data-all=recover]")
        browser.click("#ask [data-sure]")
        browser.wait("document.querySelector('.tasks .done')?.innerText.includes('Run a recovery')")
        assert bed.ctl("--only generation cluster lmasters") != before

    @pytest.mark.long
    def test_fencing_and_databases_are_shown_and_all_fits_a_telephone(self, browser: Browser) -> None:
        browser.wait("document.getElementById('database-list').textContent.includes('ctdbpy_api.tdb')")
        browser.wait("document.getElementById('fence-list').textContent.includes('nothing fences')")
        device = {
            "node": 1,
            "device": "ipmi",
            "state": "unknown",
            "error": MARKUP,
            "at": "2026-01-01T00:00:00Z",
        }
        report = json.dumps({"devices": [device], "watchdogs": [{"node": 1, "seconds": 5}]})
        shown = browser.value(
            f"import('./storage.js').then((part) => (part.showFences({report}), "
            "document.getElementById('fence-list').textContent))"
        )
        assert MARKUP in shown and "after 5 s" in shown
        browser.click("#internals > summary")
        browser.resize(360, 640)
        width = browser.value("document.documentElement.scrollWidth")
        browser.resize(1280, 900)
        assert width <= 360

    @pytest.mark.long
    def test_a_failing_service_is_shown_with_its_words(
        self, bed: Bed, own_script: None, browser: Browser
    ) -> None:
        bed.lab.shell("n1", "touch /tmp/ill; ctdbctl script run monitor || true")
        told = browser.wait(f"{row('beta')}.includes('unhealthy') && {row('beta')}")
        assert "80.own" in told and MARKUP in told
        browser.wait("document.querySelector('#script-list details.ERROR[open] pre')")
        bed.lab.shell("n1", "rm /tmp/ill; ctdbctl script run monitor || true")
        browser.wait(f"{row('beta')}.includes('✓ healthy')")

    @pytest.mark.long
    def test_incidents_and_shares_are_titled_by_the_verdict(self, browser: Browser) -> None:
        def call(module: str, function: str, *arguments: object):
            return browser.value(
                f"import('./{module}.js').then((part) => part.{function}(...{json.dumps(arguments)}))"
            )

        def titles(*changes: tuple[int, str, str, str]) -> list[str]:
            periods = [
                {"ms": 1000 * second, "level": level, "cause": cause, "text": text}
                for second, level, cause, text in changes
            ]
            events = [{"ms": each["ms"], "node": 0, "kind": "address", "text": "moves"} for each in periods]
            return [
                f"{each['label']}: {each['text']}"
                for each in call("incidents", "findIncidents", events, periods, 200_000)
            ][::-1]

        assert titles(
            (0, "STARTING", "no_service", "alone"),
            (20, "OK", "", "fine"),
            (22, "OK", "maintenance", "drained"),
            (25, "OK", "", "fine"),
            (40, "ERROR", "storage", "full on one"),
            (50, "ERROR", "storage", "full on all"),
            (80, "ERROR", "storage", "full on the last"),
            (90, "OK", "", "fine"),
            (150, "WARNING", "trouble", "nearly full"),
            (160, "WARNING", "trouble", "nearly full"),
            (170, "ERROR", "domain", "no trust"),
            (190, "ERROR", "no_service", "no leader"),
        ) == [
            "Started in 20 s: fine",
            "Maintenance: drained",
            "Storage error, 50 s: full on all",
            "Warning, 50 s so far: nearly full",
            "node 0: address: moves",
            "Domain error, 30 s so far: no trust",
            "Outage, 10 s so far: no leader",
        ]
        for cause, text, words in (
            ("storage", "its check hangs, waiting for the share directory '/a'", "may be failing"),
            ("storage", "the databases in '/var' cannot grow: their file system is full", "may be failing"),
            ("address_unserved", "192.0.2.1 is served by no node", "partly served"),
        ):
            verdict = {"findings": [{"level": "ERROR", "cause": cause, "text": text}]}
            status = {"verdict": verdict, "nodes": [{"addresses": ["192.0.2.2"]}]}
            assert call("shares", "stateOf", {"share": "b", "path": "/b"}, status)["words"] == words

    @pytest.mark.release(large=True)
    def test_a_share_is_added_used_and_removed(self, bed: Bed, share_by_hand: None, browser: Browser) -> None:
        lab = bed.lab
        bed.add_users("anna", "ben")
        browser.click("#internals > summary")
        see(browser, "#share-list", "/cluster/share", "served", "made by hand", "free of")
        browser.click("[data-form=share-add]")
        browser.click("#ask details:last-of-type summary")
        browser.type("#field-path", "/cluster/")
        browser.wait("document.querySelector('#field-path-choices [value=\"/cluster/share\"]') !== null")
        browser.click("#field-read")
        browser.wait("document.querySelector('#field-read-choices [value=\"@users\"]') !== null")
        submit(
            browser,
            share="projects",
            path="projects",
            owner="anna",
            comment="Plans and budgets",
            allow="anna, ben",
        )
        see(browser, "#ask-result", "cannot")
        check_screens(browser, "form")
        submit(browser, path="/cluster/projects")
        see(browser, "#share-list", "Plans and budgets", "anna, ben")

        with (
            connect(lab, "c0", bed.addresses[0], "projects", "anna") as anna,
            connect(lab, "c1", bed.addresses[1], "share", "ben"),
        ):
            handle = open_file(anna, "budget.xlsx", sharing=0)
            see(browser, "#client-list", "anna", "projects", "ben", lab.address("c1"))
            browser.click("#file-search button")
            see(browser, "#file-list", "budget.xlsx", "denies read, write")
            check_screens(browser, "healthy")
            browser.click("[data-file$=xlsx]")
            see(browser, "#ask", "denied by anna")
            check_screens(browser, "lock")
            browser.click("#ask [data-close]")
            see(browser, "#ask", "unsaved changes")
            submit(browser)
            see(browser, "#file-list", "0 open files")
            with pytest.raises(smb.SmbError, match="FILE_CLOSED"):
                anna.call(smb.write(handle, 0, b"late"))

        with (
            connect(lab, "c0", lab.address("n0"), "share", "anna") as one,
            connect(lab, "c1", lab.address("n1"), "share", "anna") as other,
        ):

            def compete() -> bool:
                for client in [one, other] * 10:
                    client.call(smb.close(open_file(client, "hot.db")))
                return "/cluster/share/hot.db" in browser.value("document.getElementById('hot').innerText")

            open_file(one, "hot.db")
            wait_until("the hot record has a file name", compete, timeout_s=LIMIT_S)
        see(browser, "#hot", "None at the moment")

        browser.click("[data-form=share-set]")
        browser.click("#field-read_only")
        submit(browser, comment="<b>node 1</b>", allow=" ")
        see(browser, '[data-key="share projects"]', "read-only", "<b>node 1</b>", "all users")
        browser.click("[data-form=share-set]")
        browser.click("#ask summary")
        browser.click("#field-audit")
        submit(browser, read="@users")
        see(browser, '[data-key="share projects"]', "audit", "read: @users")
        browser.click("[data-form=share-continuous]")
        see(browser, "#ask", "turns it on")
        submit(browser)
        see(browser, "#tasks", "'projects' has durable handles")
        browser.click("[data-form=share-remove]")
        see(browser, "#ask", "its files stay")
        submit(browser)
        see(browser, "#overview", "1 served")

        with login_link(lab.path("n0", DEFAULT_SOCKET), "--role", "view") as link, open_page(link) as viewer:
            see(viewer, "#page", "made by hand", "not a member")
            assert (
                viewer.value("document.querySelectorAll('[data-form], [data-menu], [data-all]').length") == 0
            )

    @pytest.mark.long
    def test_an_export_is_added_changed_and_removed(self, bed: Bed, browser: Browser) -> None:
        lab = bed.lab
        browser.click("[data-form=export-add]")
        submit(browser, path="/cluster/a", owner="4000", clients="10.78.0.0/24, fd00::/64")
        see(browser, '[data-key="export /cluster/a"]', "✓ served", "10.78.0.0/24, fd00::/64")
        bed.wait_no_grace()
        url = f"nfs://{lab.address('n0')}/cluster/a/file?uid=4000"
        lab.run("c0", ["nfs-cp", "/etc/passwd", url], timeout_s=LIMIT_S)
        browser.click("[data-form=export-set]")
        browser.click("#field-read_only")
        submit(browser)
        see(browser, '[data-key="export /cluster/a"]', "read-only", "fd00::/64")
        browser.click("[data-form=export-remove]")
        submit(browser)
        browser.wait("!document.querySelector('[data-form=export-set]')", timeout_s=LIMIT_S)

    @pytest.mark.long
    def test_a_lun_is_added_and_removed(self, bed: Bed, browser: Browser) -> None:
        lab = bed.lab
        browser.click("[data-form=lun-add]")
        target, address = "iqn.2026-11.com.example:mail", "10.78.0.201"
        submit(
            browser,
            target=target,
            file="/cluster/disk",
            size="8M",
            address=address,
            initiator=lab.address("c0"),
        )
        see(browser, "#tasks", "is LUN 1")
        see(browser, "#lun-list", f"LUN 1 of {target}", "/cluster/disk", address)
        assert lab.path("n0", "/cluster/disk").stat().st_size == 8 << 20
        assert target in bed.ctl("lun list")
        browser.wait("!document.getElementById('ask').open")
        dismiss_tasks(browser)
        browser.click("[data-form=lun-remove]")
        submit(browser)
        browser.wait("!document.querySelector('[data-form=lun-remove]')", timeout_s=LIMIT_S)


@pytest.mark.long
def test_on_a_new_cluster_the_homes_of_debians_smb_conf_is_no_failing_share(browser: Browser) -> None:
    see(browser, "#overview", "None yet")
    see(browser, "#share-list", "Nothing is shared yet")


@pytest.mark.long
def test_a_lost_node_is_shown_with_the_reason(bed: Bed, browser: Browser) -> None:
    bed.lab.power_off("n2")
    text = browser.wait(f"{row('gamma')}.includes('disconnected') && {row('gamma')}", timeout_s=60)
    assert "is silent" in text
    # The incident opens into what happened on each node.
    browser.click("#incident-list summary")
    browser.wait(
        "[...document.querySelectorAll('.seconds th')].some((title) => title.textContent === 'gamma')"
    )
    browser.wait("document.querySelector('.seconds').innerText.includes('address: ')")


# The second path would hide the cut.
@pytest.mark.long
@pytest.mark.parametrize("bed", [["--no-second-path"]], indirect=True, ids=["one path"])
def test_the_timeline_blames_only_the_node_that_was_cut_off(bed: Bed, browser: Browser) -> None:
    browser.wait(f"{lane('service')}.endsWith('OK')")
    # The page's own node is cut off, so it learns only afterwards that the others have served.
    bed.lab.cut("n0", "private")
    see(browser, "#node-list", "not serving", "unknown")
    bed.cluster.wait_healthy(["n1", "n2"])
    browser.wait(f"{lane(1)}.endsWith('UNKNOWN')")
    bed.lab.mend("n0")
    browser.wait(f"/ERROR.*OK$/.test({lane(0)}) && /WARNING.*OK$/.test({lane('service')})", timeout_s=LIMIT_S)
    for other in (1, 2):
        browser.wait(f"!/ERROR|UNKNOWN/.test({lane(other)}) && {lane(other)}.endsWith('OK')")


@pytest.mark.long
def test_the_title_of_a_hidden_tab_follows_the_verdict(bed: Bed, browser: Browser) -> None:
    def hide() -> None:
        browser.call("Target.createTarget", url="about:blank")
        browser.wait("document.hidden")

    see(browser, "title", "✓ OK")
    hide()
    for name in NAMES:
        bed.ctl(f"node disable {name} --yes")
    see(browser, "title", "✕ ERROR")
    browser.call("Page.bringToFront")
    see(browser, "#incident-list", "Outage")
    hide()
    bed.lab.power_off("n0")
    see(browser, "title", "? UNKNOWN")
    browser.go("about:blank")
    browser.log[:] = [each for each in browser.log if "net::ERR" not in each]


@pytest.mark.long
def test_a_question_warns_if_the_majority_would_end_by_now(bed: Bed, browser: Browser) -> None:
    browser.click('[data-menu="1"]')
    browser.click("#other-ways summary")
    browser.click("#ask [data-act=shutdown]")
    see(browser, "#ask [data-sure]", "Shut down")
    assert "Warning" not in browser.value("document.getElementById('ask').innerText")
    bed.stop_daemon("n2")
    see(browser, "#node-list", "disconnected")
    submit(browser)
    see(browser, "#ask", "Warning", "majority", "Shut down anyway")
    check_screens(browser, "question")
    assert "disconnected" not in browser.value(row("beta"))
    submit(browser)
    see(browser, "#tasks", "Warning", "majority")


@pytest.mark.long
def test_maintenance_a_full_share_and_an_outage_are_told_apart(
    bed: Bed, share_by_hand: None, browser: Browser
) -> None:
    lab = bed.lab
    browser.click('[data-menu="2"]')
    browser.click("#ask [data-act=drain]")
    submit(browser, reason="new disk")
    see(browser, ".tasks .done", "Drain")
    see(browser, "#findings", "planned maintenance by root: new disk")
    see(browser, "title", "✓ OK")
    browser.wait(f"{lane(2)}.endsWith('MAINTENANCE')")
    see(browser, "#incident-list", "Maintenance", "Started in")
    check_screens(browser, "maintenance")
    browser.click("#findings [data-act=resume]")
    see(browser, ".tasks .done", "Resume")

    for host in lab.nodes:
        lab.shell(host, "mount -t tmpfs -o size=8m small /cluster/share; fallocate -l 8M /cluster/share/all")
    see(browser, "title", "✕ ERROR", "alpha, beta, gamma", "full")
    see(browser, "#overview", "1 of 1 failing", "100 % used", "so far")
    see(browser, "#verdict", "3 of 3 nodes in service")
    see(browser, "#incident-list", "Storage error")
    browser.click("#internals > summary")
    see(browser, "#script-list", "! TROUBLE")
    check_screens(browser, "full")
    for host in lab.nodes:
        lab.shell(host, "rm /cluster/share/all")
    see(browser, "#overview", "1 served", "8 MiB free")
    browser.wait(f"{lane('service')}.endsWith('OK')")

    lab.power_off("n1")
    lab.power_off("n2")
    see(browser, "#overview", "not served", "Outage", "so far", "does not serve")
    see(browser, "#node-list", "not serving")
    see(browser, "#client-list", "cannot list")
    browser.wait(f"{lane(0)}.endsWith('ERROR')")
    check_screens(browser, "outage")
    bed.boot("n1")
    lab.shell("n1", "mount -t tmpfs -o size=8m small /cluster/share")
    see(browser, "#overview", "1 served")
    browser.wait(f"/ERROR.*WARNING$/.test({lane('service')}) && {lane(0)}.endsWith('OK')")
    see(browser, "#incident-list", "Outage", "does not serve")
    see(browser, "#verdict", "2 of 3 nodes in service")
    check_screens(browser, "after-outage")


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_a_domain_is_joined_and_left() -> None:
    with booted.BootedLab(booted.image("4.17"), nodes=1, domain=True) as lab:
        init_cluster(lab)
        (node,) = lab.nodes
        node.shell("systemctl start ctdbpy-api")
        node.wait_for("test -S /run/ctdb/page.socket")
        with login_link(node.path(DEFAULT_SOCKET)) as link, open_page(link) as browser:
            see(browser, "#domain", "not a member")
            browser.click("[data-form=domain-join]")
            submit(
                browser,
                realm="lab.test",
                name="nas",
                password=ADMIN_PASSWORD,
                dns_server=lab.controller.public,
            )
            browser.wait("document.querySelector('.tasks :is(.done, .failed)')", timeout_s=600)
            see(browser, "#domain", "Member of LAB.TEST", "nas.lab.test")
            assert has_account(lab)
            check_screens(browser, "domain")
            browser.click("[data-form=domain-leave]")
            submit(browser, password=ADMIN_PASSWORD)
            see(browser, "#domain", "not a member", timeout_s=300)
            assert not has_account(lab)
        assert ADMIN_PASSWORD not in node.shell("cat /var/log/ctdb/api-audit.log; journalctl -u ctdbpy-api")


@pytest.mark.long
def test_a_move_keeps_its_client_and_the_page_names_the_files_before_it_cuts(
    bed: Bed, share_by_hand: None, browser: Browser
) -> None:
    address = bed.holders()["n2"][0]
    bed.add_users("anna")
    with connect(bed.lab, "c0", address, "share", "anna") as anna:
        handle = open_file(anna, "plan")
        browser.click(f'[data-address="{address}"]')
        see(browser, "#ask-body", "SMB clients stay on their node")
        browser.click('[data-move][data-node="1"]')
        see(browser, ".tasks .done", "1 SMB client stays")
        see(browser, "#findings", "clients_forwarded")
        see(browser, "title", "✓ OK")
        dismiss_tasks(browser)

        browser.click("[data-all=distribute]")
        browser.click("#field-now")
        submit(browser)
        see(browser, "#ask", "/cluster/share/plan", "anyway")
        browser.click("#ask-cancel")

        browser.click(f'[data-address="{address}"]')
        see(browser, "#ask-body", "Forwarded to gamma")
        browser.click("#field-now")
        browser.click('[data-move][data-node="0"]')
        see(browser, "#ask-body", "This breaks", "/cluster/share/plan")
        anna.call(smb.write(handle, 0, b"x"))
        submit(browser)
        see(browser, ".tasks .done", "is on node alpha")
        with pytest.raises(ConnectionError):
            anna.call(smb.write(handle, 0, b"x"))
