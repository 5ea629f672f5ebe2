# SPDX-License-Identifier: GPL-3.0-or-later
"""What a mail server and a webhook are told, with the shipped settings and Debian's Apprise."""

from __future__ import annotations

import email.policy
import json
import re
import sys
import threading
import time
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from ctdbpy.admin.alerts.machine import END_S, INTERVAL_S
from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.stack import StackSpec

pytestmark = [pytest.mark.release(large=True), pytest.mark.timeout(1800)]

LIMIT_S, TOKEN, MAILDIR = 240, "t0ken", "/tmp/mail"
#: aiosmtpd's own program, which delivers to a Maildir.
MAIL_SERVER = f"-m aiosmtpd -n -l 0.0.0.0:25 -c aiosmtpd.handlers.Mailbox {MAILDIR}"


@contextmanager
def webhook(lab):
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            titles.append(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["title"])
            self.send_response(200)
            self.end_headers()

    titles = []
    with lab.network("c0"):
        server = ThreadingHTTPServer(("", 8080), Handler)
    with server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield titles
        finally:
            server.shutdown()


def subjects(lab):
    files = sorted(lab.path("c0", MAILDIR).glob("new/*"), key=lambda each: each.stat().st_mtime_ns)
    return [email.message_from_bytes(e.read_bytes(), policy=email.policy.default)["Subject"] for e in files]


def test_each_receiver_hears_once_of_each_beginning_and_each_end():
    def expect(*patterns):
        """Each pattern has one message so far, or as many as it was given."""
        expected.extend(patterns)
        for read in (lambda: titles, lambda: subjects(lab)):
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
    spec = StackSpec(3, "4.22", "cephfs")
    with Bed(spec, [], packages=["apprise"]) as bed, webhook(lab := bed.lab) as titles:
        lab.spawn("c0", [sys.executable, *MAIL_SERVER.split()], lab.path("c0", "/tmp/mail.log"))
        bed.ctl("share add small /cluster/small --quota 8M")
        host = lab.address("c0")
        urls = {
            "mail": f"mailto://{host}?from=nas@lab.test&to=admin@lab.test",
            "hook": f"json://{host}:8080/{TOKEN}",
            "dead": f"json://{host}:8081/{TOKEN}",
        }
        for name, url in urls.items():
            lab.shell("n0", f"echo '{url}' | ctdbctl alert add {name} --url-file -")
        lab.shell("n0", "head -c 9M /dev/zero >/cluster/small/file || sync /cluster/small/file")
        shown = [bed.ctl(f"alert test {name}", check=False) for name in urls]
        assert ["accepted 3" in each for each in shown] == [True, True, False], shown
        expect(*["Test of alerts"] * 3, "WARNING: .*quota")

        lab.power_off("n0")  # It has sent that.
        expect("WARNING: node 0 cannot", "WARNING: .*receiver 'dead'")
        shown += [bed.ctl(line, "n1", check=False) for line in ("alert list", "dump", "status")]
        bed.ctl("alert remove dead --yes", "n1")
        lab.shell("n1", "rm /cluster/small/file")
        expect("RESOLVED: .*quota", "RESOLVED: .*receiver 'dead'")

        for side in ("private", "public"):
            lab.silence("n1", "n2", side)
            lab.silence("n2", "n1", side)
        expect(r"\[n1\] ERROR: .*serve", r"\[n2\] ERROR: .*serve")
        for side in ("private", "public"):
            lab.unsilence("n1", "n2", side)
            lab.unsilence("n2", "n1", side)
        bed.boot("n0")
        expect("RESOLVED: .*serve", "RESOLVED: node 0 cannot")

        time.sleep(END_S + INTERVAL_S)
        expect()
        print(*titles, sep="\n")
        logs = [bed.cluster.log(node).read_text() for node in lab.nodes]
        assert not any(TOKEN in each for each in (*shown, *titles, *logs))
