# SPDX-License-Identifier: GPL-3.0-or-later
"""The web page in a real browser: it logs in, acts, and shows a lost node within a second.

With CTDBPY_PICTURES=docs/images, the last test makes the pictures of README.md and docs/page.md.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ctdbpy.admin.remote.channels import PORT
from ctdbpy.admin.remote.credentials import Credentials
from ctdbpy.client.connection import DEFAULT_SOCKET
from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import PATIENT, Cluster
from tests.cluster.browser import Browser
from tests.cluster.run import Run

NAMES = ("alpha", "beta", "gamma")
ADDRESSES = ("10.78.0.201", "10.78.0.202", "10.78.0.203")
MARKUP = "<img src=x onerror=document.title='hacked'> & <b>smbd</b>"
#: Its output looks like markup. It fails while /tmp/ill exists.
SCRIPT = f"""\
#!/bin/sh
[ "$1" = monitor ] || exit 0
echo "{MARKUP}"
! [ -e /tmp/ill ]
"""
TUNABLES = f"tunables: {dict(PATIENT, MonitorInterval=1)}\n"
PICTURES = os.environ.get("CTDBPY_PICTURES")


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Three nodes with names, and the page on the first one."""
    lab = Lab(nodes=3, clients=0)
    cluster = Cluster(lab, "ctdbpy")
    lab.up()
    try:
        cluster.configure()
        nodes = "".join(
            f"  - {{number: {number}, name: {NAMES[number]}, address: {lab.address(host, 'private')}}}\n"
            for number, host in enumerate(lab.nodes)
        )
        addresses = "".join(f"  - {{address: {each}/24, interfaces: [pub0]}}\n" for each in ADDRESSES)
        settings = (
            "  logging: {location: 'file:/var/log/ctdb/log.ctdb'}\n  legacy: {realtime scheduling: no}\n"
        )
        for host in lab.nodes:
            file = lab.path(host, "/etc/ctdbpy/cluster.yaml")
            file.parent.mkdir(exist_ok=True)
            file.write_text(f"nodes:\n{nodes}addresses:\n{addresses}settings:\n{settings}{TUNABLES}")
            script = lab.path(host, "/etc/ctdb/events/legacy/50.samba.script")
            script.parent.mkdir(parents=True, exist_ok=True)
            script.write_text(SCRIPT)
            script.chmod(0o755)
            cluster.start(host)
        program = [sys.executable, "-P", "-m", "ctdbpy.api.server", "--listen", lab.address("n0")]
        lab.spawn("n0", program, lab.path("n0", "/var/log/ctdb/api.log"))
        cluster.wait_healthy()
        wait_until("the page is served", lab.path("n0", "/run/ctdb/page.socket").exists, timeout_s=20)
        yield cluster
        print(lab.path("n0", "/var/log/ctdb/api.log").read_text())
    finally:
        lab.down()


@pytest.fixture
def link(cluster: Cluster) -> Iterator[str]:
    """What `ctdbctl page --here` prints. It runs beside the browser, as it would on a node with a screen."""
    socket = str(cluster.lab.path("n0", DEFAULT_SOCKET))
    argv = [sys.executable, "-m", "ctdbpy.cli", "--socket", socket, "--only", "link", "page", "--here"]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True, env={**os.environ}) as program:
        assert program.stdout is not None
        yield program.stdout.readline().strip()
        program.terminate()


@pytest.fixture
def browser(cluster: Cluster, link: str) -> Iterator[Browser]:
    with Browser() as browser:
        browser.go(link)
        browser.wait("document.querySelectorAll('.nodes tbody tr').length === 3")
        yield browser
        # Also without a breach of its own policy.
        assert browser.log == []


def ctdbctl(cluster: Cluster, host: str, *words: str) -> str:
    argv = [sys.executable, "-m", "ctdbpy.cli", *words]
    return cluster.lab.run(host, argv, timeout_s=20).stdout


def row(name: str) -> str:
    """JavaScript for the text of a node's row."""
    rows = "[...document.querySelectorAll('.nodes tbody tr')]"
    return f"{rows}.find((row) => row.innerText.startsWith('{name}')).innerText"


@pytest.mark.long
def test_a_link_works_once(browser: Browser, link: str) -> None:
    assert browser.value("location.hash") == ""
    with Browser() as second:
        second.go(link)
        told = second.wait("document.getElementById('login-why').textContent")
        assert "not valid" in told
        assert second.value("document.querySelectorAll('.nodes tr').length") == 0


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


def test_over_the_network_a_token_logs_in(cluster: Cluster) -> None:
    lab = cluster.lab
    wait_until(
        "the API listens",
        lambda: "listening" in lab.path("n0", "/var/log/ctdb/api.log").read_text(),
        timeout_s=20,
    )
    ctdbctl(cluster, "n0", "api", "grant", "anna", "--token", "-o", "/run/anna.pem")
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
def test_output_of_scripts_stays_text(browser: Browser) -> None:
    browser.wait(f"document.querySelector('#script-list pre').textContent.includes({json.dumps(MARKUP)})")
    assert browser.value("document.querySelectorAll('main img, pre *').length") == 0
    assert "hacked" not in browser.value("document.title")


@pytest.mark.long
def test_an_address_is_moved_by_a_click(cluster: Cluster, browser: Browser) -> None:
    address = ADDRESSES[0]
    host = browser.wait(
        f"document.querySelector('[data-address=\"{address}\"]').closest('tr').querySelector('.name').textContent"
    )
    target = next(number for number, name in enumerate(NAMES) if name != host)
    browser.click(f'[data-address="{address}"]')
    assert "Why:" in browser.wait("document.getElementById('ask-body').innerText")
    browser.click(f'[data-move][data-node="{target}"]')
    browser.wait(f"{row(NAMES[target])}.includes('{address}')")
    found = json.loads(ctdbctl(cluster, "n0", "--json", "ip", "list"))
    assert {each["address"]: each["node"] for each in found["addresses"]}[address] == target


@pytest.mark.long
def test_a_node_is_disabled_and_resumed_by_keyboard(browser: Browser) -> None:
    browser.wait(f"{row('beta')}.includes('healthy')")
    browser.value("document.querySelector('[data-menu=\"1\"]').focus()")
    browser.press("Enter", 13, "\r")
    browser.wait("document.getElementById('ask').open")
    browser.value("document.querySelector('#ask [data-act=disable]').focus()")
    browser.press("Enter", 13, "\r")
    question = browser.wait(
        "document.querySelector('#ask [data-sure]') && document.getElementById('ask-body').innerText"
    )
    assert "node 1 (beta) will serve no public addresses" in question
    browser.value("document.querySelector('#ask [data-sure]').focus()")
    browser.press("Enter", 13, "\r")
    browser.wait(f"{row('beta')}.includes('disabled') && {row('beta')}.includes('none')")
    browser.wait("document.getElementById('tasks').innerText.includes('is disabled')")
    browser.click('.nodes [data-act="resume"][data-node="1"]')
    browser.wait(f"{row('beta')}.includes('healthy')")


@pytest.mark.long
def test_a_recovery_is_run_by_a_click(cluster: Cluster, browser: Browser) -> None:
    before = ctdbctl(cluster, "n0", "--only", "generation", "cluster", "lmasters")
    browser.click("[data-all=recover]")
    browser.click("#ask [data-now]")
    browser.wait("document.querySelector('.tasks .done')?.innerText.includes('Run a recovery')")
    assert ctdbctl(cluster, "n0", "--only", "generation", "cluster", "lmasters") != before


@pytest.mark.long
def test_fencing_and_databases_are_shown_and_all_fits_a_telephone(browser: Browser) -> None:
    browser.wait("document.getElementById('database-list').textContent.includes('ctdbpy_api.tdb')")
    browser.wait("document.getElementById('fence-list').textContent.includes('nothing switches off')")
    device = {"node": 1, "device": "ipmi", "state": "unknown", "error": MARKUP, "at": "2026-01-01T00:00:00Z"}
    report = json.dumps({"devices": [device], "watchdogs": [{"node": 1, "seconds": 5}]})
    shown = browser.value(
        f"import('./storage.js').then((part) => (part.showFences({report}), "
        "document.getElementById('fence-list').textContent))"
    )
    assert MARKUP in shown and "after 5 s" in shown
    browser.resize(360, 640)
    width = browser.value("document.documentElement.scrollWidth")
    browser.resize(1280, 900)
    assert width <= 360


@pytest.mark.long
def test_a_failing_service_is_shown_with_its_words(cluster: Cluster, browser: Browser) -> None:
    cluster.lab.run("n1", ["touch", "/tmp/ill"], timeout_s=10)
    told = browser.wait(f"{row('beta')}.includes('unhealthy') && {row('beta')}")
    assert "50.samba" in told and MARKUP in told
    browser.wait("document.querySelector('#script-list details.ERROR[open] pre')")
    cluster.lab.run("n1", ["rm", "/tmp/ill"], timeout_s=10)
    browser.wait(f"{row('beta')}.includes('✓ healthy')")


@pytest.mark.long
def test_a_lost_node_is_shown_with_the_reason(cluster: Cluster, browser: Browser) -> None:
    cluster.lab.power_off("n2")
    text = browser.wait(f"{row('gamma')}.includes('disconnected') && {row('gamma')}", timeout_s=60)
    assert "no heartbeat" in text
    # The incident opens into what happened on each node.
    browser.click("#incident-list summary")
    browser.wait(
        "[...document.querySelectorAll('.seconds th')].some((title) => title.textContent === 'gamma')"
    )
    browser.wait("document.querySelector('.seconds').innerText.includes('address: ')")
    if PICTURES:
        make_pictures(cluster, browser, Path(PICTURES))


def make_pictures(cluster: Cluster, browser: Browser, folder: Path) -> None:
    """A wide screen, and a telephone in the dark, while programs change records."""
    folder.mkdir(exist_ok=True)
    programs = Run(cluster, "locking.tdb", keys=20)
    for host in ("n0", "n1"):
        programs.start(host, 10**9)
    is_busy = f"/[1-9][\\d.k]*\\/s/.test({row('alpha')})"
    browser.wait(f"{is_busy} && !document.querySelector('.tasks')", timeout_s=90)
    browser.resize(1080, 1000)
    browser.value("scrollTo({top: 0, behavior: 'instant'})")
    browser.picture(folder / "page.png")
    browser.value("document.getElementById('load').scrollIntoView({behavior: 'instant'})")
    browser.picture(folder / "page-load.png")
    browser.value("scrollTo({top: 0, behavior: 'instant'})")
    browser.resize(360, 640, dark=True)
    browser.picture(folder / "page-telephone.png")
