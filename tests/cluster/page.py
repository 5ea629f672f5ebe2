# SPDX-License-Identifier: GPL-3.0-or-later
"""The web UI as a person uses it, with the keyboard alone."""

from __future__ import annotations

import json
from contextlib import contextmanager

from ctdbpy.client.connection import DEFAULT_SOCKET
from tests.cluster.api_server import LIMIT_S, login_link
from tests.cluster.browser import SHIFT, Browser

#: The URL of each list, and of each other view that needs no name.
VIEWS = (
    *("overview", "shares/smb", "shares/nfs", "shares/iscsi", "users", "users/groups", "clients"),
    *("clients/files", "nodes", "nodes/node/0", "nodes/addresses", "nodes/checks", "nodes/databases"),
    *("backups", "events", "events/problems", "events/changes", "events/jobs", "events/log", "settings"),
)
#: A single server's page has none of these.
CLUSTER_WORDS = (
    *("Never qualified", "nodes need", "Nodes", "Public addresses", "Run a recovery", "Start maintenance"),
    *("sees it", "Fencing", "Calls for records", "Distribute", "The cluster"),
)
MARKUP = "<img src=x onerror=document.title='hacked'> & <b>node 1</b>"
_KEYS_MAX = 400
#: A form may ask its question, then warn or show a dry run, and then run.
_SUBMITS_MAX = 3


@contextmanager
def open_page(link):
    with Browser(1366, 768) as browser:
        browser.go(link)
        page = Page(browser)
        with page.reporting():
            page.see("#picture")
            yield page
        # Also without a breach of its own policy.
        assert browser.log == []


@contextmanager
def page_of(lab, host="n0", *options):
    """The page of a node whose API server has been started."""
    lab.wait_for(host, "test -S /run/ctdb/page.socket")
    with login_link(lab.path(host, DEFAULT_SOCKET), *options) as link, open_page(link) as page:
        yield page


def _element(selector):
    return f"document.querySelector({json.dumps(selector)})"


def row(key):
    """The selector of a row in a list."""
    return f"#view tr[data-key={json.dumps(key)}]"


class Page:
    """`submitted` has the actions whose forms have run a job that succeeded."""

    def __init__(self, browser):
        self.browser = browser
        self.submitted = set()

    @contextmanager
    def reporting(self):
        try:
            yield
        finally:
            print(self.browser.log, self.browser.value("document.title + '\\n' + document.body.innerText"))

    # -- reading -----------------------------------------------------------------------------------------

    def see(self, selector, *texts, timeout_s=LIMIT_S):
        """Wait until an element shows all these texts."""
        found = _element(selector)
        has_all = f"{json.dumps(texts)}.every((text) => {found}.innerText.includes(text))"
        self.browser.wait(f"{found}.tagName && {has_all}", timeout_s=timeout_s)

    def see_no(self, selector):
        self.browser.wait(f"!{_element(selector)}", timeout_s=LIMIT_S)

    def text(self, selector):
        return self.browser.value(f"{_element(selector)}.innerText")

    def read_all_views(self):
        """The page's own words, so without the daemon's log."""
        texts = []
        for view in (each for each in VIEWS if each != "events/log"):
            self.visit(view)
            texts.append(self.text("#page"))
        return "\n".join(texts)

    def entry(self, name):
        """What a field of the form shows."""
        return self.browser.wait(f"[{_element(f'#field-{name}')}.value]", timeout_s=LIMIT_S)[0]

    def wait_loaded(self):
        """Wait until the view of the URL is drawn, with the answers to all its queries."""
        is_drawn = "document.querySelector('#view > div').dataset.key === (location.hash || 'overview')"
        self.browser.wait(f"{is_drawn} && !{_element('[aria-busy=true]')}", timeout_s=LIMIT_S)

    # -- moving ------------------------------------------------------------------------------------------

    def visit(self, path):
        """Type a view's URL."""
        self.browser.value(f"location.hash = {json.dumps(f'#/{path}')}")
        self.wait_loaded()

    def follow(self, *paths):
        """Follow the links to these URLs, one after the other."""
        for path in paths:
            self.press(f'a[href="#/{path}"]')
            self.browser.wait(f"location.hash === {json.dumps(f'#/{path}')}")
            self.wait_loaded()

    def reach(self, selector):
        """Press Tab until the first element that fits has the focus."""
        follows = "here.compareDocumentPosition(goal) & Node.DOCUMENT_POSITION_FOLLOWING"
        compare = f"(goal, here) => goal.tagName && [goal === here ? 0 : {follows} ? 1 : -1]"
        way = f"({compare})({_element(selector)}, document.activeElement)"
        for _ in range(_KEYS_MAX):
            (direction,) = self.browser.wait(way, timeout_s=LIMIT_S)
            if not direction:
                return
            self.browser.press("Tab", SHIFT if direction < 0 else 0)
        raise AssertionError(f"the keyboard does not reach {selector}")

    def press(self, selector):
        self.reach(selector)
        self.browser.press("Enter")

    def type(self, selector, text):
        self.reach(selector)
        self.browser.type(text)

    def select(self, selector, words):
        self.reach(selector)
        options = self.browser.value(f"[...{_element(selector)}.options].map((each) => each.text)")
        self.browser.press("Home")
        for _ in range(options.index(words)):
            self.browser.press("ArrowDown")

    def search(self, text):
        self.type("#view .list input[type=search]", text)

    # -- actions -----------------------------------------------------------------------------------------

    def open(self, action, subject=None):
        """Choose an action by its button, or in the menu of a subject, and wait for its dialog."""
        if subject is None:
            self.press(f'#view [data-action="{action}"]')
        else:
            self.press(f"#view [data-menu^={json.dumps(subject)}]")
            names = self.browser.wait(
                f"[...{_element('#menu:popover-open')}.children].map((e) => e.dataset.action)"
            )
            for _ in range(names.index(action)):
                self.browser.press("ArrowDown")
            self.browser.press("Enter")
        self.browser.wait(
            f"{_element('#ask')}.open && !{_element('#ask-body')}.innerText.startsWith('Loading')",
            timeout_s=LIMIT_S,
        )

    def fill(self, **entries):
        """A boolean sets a checkbox. A text chooses the option with these words, or is typed."""
        for name, value in entries.items():
            selector = f"#field-{name}"
            read = "(field) => [field.type, field.checked, !!field.closest('details:not([open])')]"
            kind, is_checked, is_folded = self.browser.wait(f"({read})({_element(selector)})")
            if is_folded:
                self.press(f"details:has({selector}) > summary")
            if kind == "select-one":
                self.select(selector, value)
            elif kind != "checkbox":
                self.type(selector, value)
            elif value != is_checked:
                self.reach(selector)
                self.browser.press(" ")

    def submit(self, *, timeout_s=LIMIT_S, **entries):
        """Press the form's button once. Returns True if that has closed the dialog."""
        self.fill(**entries)
        button = _element("#ask [data-submit]")
        action = self.browser.value(f"{button}.dataset.submit")
        self.press("#ask [data-submit]")
        is_closed = f"!{_element('#ask')}.open"
        self.browser.wait(f"{is_closed} || {button}.ariaDisabled !== 'true'", timeout_s=timeout_s)
        if is_done := self.browser.value(is_closed):
            self.submitted.add(action)
        return is_done

    def run(self, action, subject=None, *, timeout_s=LIMIT_S, **entries):
        """Open a form, fill it in, confirm all that it asks, and wait until its job has succeeded."""
        self.open(action, subject)
        self.fill(**entries)
        for _ in range(_SUBMITS_MAX):
            if self.submit(timeout_s=timeout_s):
                return
            assert not self.browser.value(f"!!{_element('#ask-result .ERROR')}"), self.text("#ask-result")
        raise AssertionError(f"the form does not close: {self.text('#ask')}")

    def cancel(self):
        self.press("#ask-cancel")
        self.see_no("#ask[open]")
