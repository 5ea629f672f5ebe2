# SPDX-License-Identifier: GPL-3.0-or-later
"""The web UI, alerts and thousands of users, on the booted hosts of the manual's first cluster."""

from __future__ import annotations

import email.policy
import json
import re
import subprocess
import sys
import threading
import time
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from ctdbpy.admin.alerts.machine import END_S, INTERVAL_S
from ctdbpy.lab import wait_until
from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack.booted import ADDRESSES
from tests.cluster import manual
from tests.cluster.api_server import check_screens, login_link, open_page, see, submit
from tests.cluster.manual_hosts import PAGES, new_hosts, steps_for
from tests.cluster.smb_sessions import open_file_in, writing

pytestmark = [pytest.mark.release(large=True), pytest.mark.timeout(1800)]

LIMIT_S, TOKEN = 240, "t0ken"
#: aiosmtpd's own program, which delivers to a Maildir.
MAIL_SERVER = "-m aiosmtpd -n -l 0.0.0.0:25 -c aiosmtpd.handlers.Mailbox"


@pytest.fixture(scope="module")
def lab():
    with new_hosts("CephFS", domain=False) as lab:
        for step in steps_for("CephFS", PAGES[:1]):
            manual.follow(lab, step)
        yield lab


def test_in_a_browser_a_new_user_gets_a_share_with_files_and_is_the_busiest(lab):
    def open_file(user):
        return open_file_in(lab.client.network(), ADDRESSES[0], "plans", user)

    n0, put = lab.nodes[0], f"smbclient //{ADDRESSES[1]}/plans -c 'put /etc/hostname old' -U"
    n0.shell("ctdbctl share add plans /clusterfs/plans --write clerk; systemctl enable --now ctdbpy-api")
    lab.client.shell(f"{put} clerk%{PASSWORD}")
    with login_link(n0.path("/run/ctdb/ctdbd.socket")) as link, open_page(link) as browser:
        see(browser, "#share-list", rf"\\{ADDRESSES[0]}\plans")
        see(browser, "#share-list", "\N{EN DASH} not checked")  # Debian's [homes]
        browser.click("[data-form=user-add]")
        submit(browser, user="nina", password=PASSWORD, description="<b>Nina</b>")
        see(browser, "#user-list", "<b>Nina</b>")
        see(browser, "#tasks", "is added")
        browser.click("[data-form=share-grant][data-subject=plans]")
        submit(browser, account="nina")
        see(browser, "#ask-preview", "gains write")
        submit(browser)
        see(browser, "#tasks", "'nina' may write")
        lab.client.shell(f"{put} nina%{PASSWORD}")
        with open_file("clerk"), writing(open_file("nina")):
            see(browser, "#overview", "the busiest is nina")
            check_screens(browser, "users")
    assert not n0.shell(f"journalctl | grep -rlF {PASSWORD} - /var/log/ctdb /var/lib/ctdb/scripts || :")


@contextmanager
def webhook(lab):
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            titles.append(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["title"])
            self.send_response(200)
            self.end_headers()

    titles = []
    with lab.client.network():
        server = ThreadingHTTPServer(("", 8080), Handler)
    with server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield titles
        finally:
            server.shutdown()


@contextmanager
def mail_server(lab, maildir):
    def subjects():
        files = maildir.glob("new/*")
        return [
            email.message_from_bytes(e.read_bytes(), policy=email.policy.default)["Subject"] for e in files
        ]

    with subprocess.Popen(lab.client.network_argv(sys.executable, *MAIL_SERVER.split(), maildir)) as server:
        try:
            yield subjects
        finally:
            server.terminate()


def test_each_receiver_hears_once_of_each_beginning_and_each_end(lab, tmp_path):
    def isolate(state):
        """Isolated ports of a switch reach all but each other."""
        for port in ("n1-eth0", "n1-eth1", "n2-eth0", "n2-eth1"):
            lab.switch.shell(f"bridge link set dev {port} isolated {state}")

    def expect(*patterns):
        """Each pattern has one message so far, or as many as it was given."""
        expected.extend(patterns)
        for read in (lambda: titles, subjects):
            for pattern in expected:

                def count(read=read, pattern=pattern):
                    return sum(bool(re.search(pattern, each)) for each in read())

                wanted = expected.count(pattern)
                try:
                    wait_until(pattern, lambda wanted=wanted: count() >= wanted, timeout_s=LIMIT_S, pause_s=1)
                finally:
                    assert count() == wanted, (pattern, read())
        print(*patterns)

    expected = []
    n0, n1, _ = lab.nodes
    with mail_server(lab, tmp_path / "mail") as subjects, webhook(lab) as titles:
        n0.shell("ctdbctl share add small /clusterfs/small --quota 8M")
        host = lab.client.public
        urls = {
            "mail": f"mailto://{host}?from=nas@lab.test&to=admin@lab.test",
            "hook": f"json://{host}:8080/{TOKEN}",
            "dead": f"json://{host}:8081/{TOKEN}",
        }
        for name, url in urls.items():
            n0.shell(f"echo '{url}' | ctdbctl alert add {name} --url-file -")
        n0.shell("head -c 9M /dev/zero >/clusterfs/small/file || sync /clusterfs/small/file")
        shown = [n0.run(f"ctdbctl alert test {name} 2>&1").stdout for name in urls]
        assert ["accepted 3" in each for each in shown] == [True, True, False], shown
        expect(*["Test of alerts"] * 3, "WARNING: .*quota")

        # n0 has sent that, and has two heartbeats' time to tell the others. Otherwise they send it again.
        time.sleep(2 * INTERVAL_S)
        lab.power_off(n0)
        expect("WARNING: node 0 cannot", "WARNING: .*receiver 'dead'")
        shown += [n1.run(f"ctdbctl {line} 2>&1").stdout for line in ("alert list", "dump", "status")]
        n1.shell("ctdbctl alert remove dead --yes")
        n1.shell("rm /clusterfs/small/file")
        expect("RESOLVED: .*quota", "RESOLVED: .*receiver 'dead'")

        isolate("on")
        expect(r"\[n1\] ERROR: .*serve", r"\[n2\] ERROR: .*serve")
        isolate("off")
        lab.boot(n0)
        expect("RESOLVED: .*serve", "RESOLVED: node 0 cannot")

        time.sleep(END_S + INTERVAL_S)
        expect()
        print(*titles, sep="\n")
        logs = [lab.logs(100_000)]
        assert not any(TOKEN in each for each in (*shown, *titles, *logs))


def test_thousands_of_users_are_applied_and_too_many_are_refused(lab):
    def apply(count):
        users = "".join(f"- {{name: u{number}, groups: [audit]}}\n" for number in range(count))
        return lab.nodes[0].run("cat >nas.yaml; ctdbctl apply nas.yaml 2>&1", stdin=f"users:\n{users}").stdout

    lab.nodes[0].shell("ctdbctl group add audit")
    assert "the most is 5000" in apply(5001)
    assert "2000 changes are made" in apply(2000)
    assert lab.on_nodes("id -nG u1999") == ["users audit\n"] * 3
