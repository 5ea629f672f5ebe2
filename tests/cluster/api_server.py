# SPDX-License-Identifier: GPL-3.0-or-later
"""A node's API server, and its page in a browser."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ctdbpy.lab import Lab
from tests.cluster.browser import Browser

LIMIT_S = 90
PICTURES = os.environ.get("CTDBPY_PICTURES")
#: A single server's page has none of these.
CLUSTER_WORDS = (
    *("Never qualified", "nodes need", "Nodes", "leader", "Public addresses", "Run a recovery", "Actions…"),
    *("sees it", "Fencing", "Records", "Availability", "The cluster"),
)


@contextmanager
def login_link(socket: Path, *options: str) -> Iterator[str]:
    """What `ctdbctl page --here` prints. It runs beside the browser, as it would on a node with a screen."""
    argv = [sys.executable, "-m", "ctdbpy.cli", "--socket", str(socket), "--only", "link", "page", "--here"]
    with subprocess.Popen([*argv, *options], stdout=subprocess.PIPE, text=True) as program:
        try:
            yield program.stdout.readline().strip()
        finally:
            program.terminate()


@contextmanager
def open_page(link: str) -> Iterator[Browser]:
    with Browser() as browser:
        browser.go(link)
        try:
            browser.wait("document.querySelectorAll('.nodes tbody tr').length")
            yield browser
        finally:
            print(browser.log, browser.value("document.title + '\\n' + document.body.innerText"))
        # Also without a breach of its own policy.
        assert browser.log == []


def see(browser: Browser, selector: str, *texts: str, timeout_s: float = LIMIT_S) -> None:
    """Wait until an element shows all these texts."""
    shown = f"document.querySelector({selector!r}).innerText"
    browser.wait(f"{json.dumps(texts)}.every((text) => {shown}.includes(text))", timeout_s=timeout_s)


def submit(browser: Browser, **entries: str) -> None:
    for name, text in entries.items():
        browser.type(f"#field-{name}", text)
    browser.click("#ask [data-sure]")


def dismiss_tasks(browser: Browser) -> None:
    """Close the messages about finished tasks. Several of them cover the buttons at the right."""
    browser.value("document.querySelectorAll('[data-dismiss]').forEach((button) => button.click())")


def check_screens(browser: Browser, name: str) -> None:
    """Check that the page fits a desktop and a phone."""
    dismiss_tasks(browser)
    for screen, width, height in (("phone", 375, 900), ("desktop", 1280, 1400)):
        browser.resize(width, height, dark=screen == "phone")
        browser.value("scrollTo({top: 0, behavior: 'instant'})")
        if PICTURES:
            browser.picture(Path(PICTURES, f"page-{name}-{screen}.png"))
        assert browser.value("document.documentElement.scrollWidth") <= width


def spawn_api(lab: Lab, host: str) -> None:
    program = [sys.executable, "-P", "-m", "ctdbpy.api.server", "--listen", lab.address(host)]
    lab.spawn(host, program, lab.path(host, "/var/log/ctdb/api.log"))


def unix(lab: Lab, host: str) -> str:
    return f"unix:{lab.path(host, '/run/ctdb/api.socket')}"
