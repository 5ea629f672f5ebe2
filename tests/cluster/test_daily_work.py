# SPDX-License-Identifier: GPL-3.0-or-later
"""The web UI, alerts and thousands of users, on the booted test bed with CephFS."""

from __future__ import annotations

import email.policy
import re
import subprocess
import sys
import time
from contextlib import contextmanager

import pytest

from ctdbpy.alerts.machine import END_S, INTERVAL_S
from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import StackSpec
from tests.cluster.page import page_of, row
from tests.cluster.sambas import NEWEST
from tests.cluster.smb_sessions import open_file_in, writing
from tests.cluster.webhooks import webhook

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]

LIMIT_S, TOKEN = 240, "t0ken"
#: aiosmtpd's own program, which delivers to a Maildir.
MAIL_SERVER = "-m aiosmtpd -n -l 0.0.0.0:25 -c aiosmtpd.handlers.Mailbox"


@pytest.fixture(scope="module")
def bed():
    with Bed(StackSpec(3, NEWEST, "cephfs"), [], booted=True, packages=["apprise"]) as bed:
        yield bed


def test_in_a_browser_a_new_user_gets_a_share_with_files_and_is_the_busiest(bed):
    def open_file(user):
        return open_file_in(bed.lab.network("c0"), bed.addresses[0], "plans", user)

    put = f"smbclient -s /dev/null //{bed.addresses[1]}/plans -c 'put /etc/hostname old' -U"
    bed.add_users("clerk")
    bed.ctl("share add plans /cluster/plans --write clerk")
    bed.lab.shell("n0", "systemctl enable --now ctdbpy-api")
    bed.lab.shell("c0", f"{put} clerk%{PASSWORD}")
    with page_of(bed.lab) as page:
        page.visit("shares")
        page.see(row("homes"), "\N{EN DASH} not checked")  # Debian's own
        page.visit("users")
        page.run("user-add", user="nina", password=PASSWORD, description="<b>Nina</b>")
        page.see("#list", "<b>Nina</b>")
        page.visit("shares/smb/plans")
        page.see("#settings", rf"\\{bed.addresses[0]}\plans")
        page.run("share-grant", account="nina")
        page.see("#jobs", "'nina' may write")
        bed.lab.shell("c0", f"{put} nina%{PASSWORD}")
        with open_file("clerk"), writing(open_file("nina")):
            page.visit("clients")
            page.see("#list tbody tr:first-child", "nina")
            page.see("#list", "clerk")
    assert not bed.lab.shell(
        "n0", f"journalctl | grep -rlF {PASSWORD} - /var/log/ctdb /var/lib/ctdb/scripts || :"
    )


@contextmanager
def mail_server(bed, maildir):
    def subjects():
        files = maildir.glob("new/*")
        return [
            email.message_from_bytes(e.read_bytes(), policy=email.policy.default)["Subject"] for e in files
        ]

    with bed.lab.network("c0"):
        server = subprocess.Popen([sys.executable, *MAIL_SERVER.split(), maildir])
    with server:
        try:
            yield subjects
        finally:
            server.terminate()


def test_each_receiver_hears_once_of_each_beginning_and_each_end(bed, tmp_path):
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
    with mail_server(bed, tmp_path / "mail") as subjects, webhook(bed) as titles:
        bed.ctl("share add small /cluster/small --quota 8M")
        host = bed.lab.address("c0")
        urls = {
            "mail": f"mailto://{host}?from=nas@lab.test&to=admin@lab.test",
            "hook": f"json://{host}:8080/{TOKEN}",
            "dead": f"json://{host}:8081/{TOKEN}",
        }
        for name, url in urls.items():
            bed.lab.shell("n0", f"echo '{url}' | ctdbctl alert add {name} --url-file -")
        bed.lab.shell("n0", "head -c 9M /dev/zero >/cluster/small/file || sync /cluster/small/file")
        shown = [bed.ctl(f"alert test {name}", "n0", check=False) for name in urls]
        assert ["accepted 3" in each for each in shown] == [True, True, False], shown
        expect(*["Test of alerts"] * 3, "WARNING: .*quota")

        # n0 has sent that, and has two heartbeats' time to tell the others. Otherwise they send it again.
        time.sleep(2 * INTERVAL_S)
        bed.lab.power_off("n0")
        expect("WARNING: node 0 cannot", "WARNING: .*receiver 'dead'")
        shown += [bed.ctl(line, "n1", check=False) for line in ("alert list", "dump", "status")]
        bed.ctl("alert remove dead --yes", "n1")
        bed.lab.shell("n1", "rm /cluster/small/file")
        expect("RESOLVED: .*quota", "RESOLVED: .*receiver 'dead'")

        bed.lab.silence("n1", "n2")
        bed.lab.silence("n2", "n1")
        expect(r"\[n1\] ERROR: .*serve", r"\[n2\] ERROR: .*serve")
        bed.lab.unsilence("n1")
        bed.lab.unsilence("n2")
        bed.boot("n0")
        expect("RESOLVED: .*serve", "RESOLVED: node 0 cannot")

        time.sleep(END_S + INTERVAL_S)
        expect()
        print(*titles, sep="\n")
        logs = bed.on_all_nodes(
            lambda node: bed.lab.shell(node, "journalctl; find /var/log/ctdb -type f | xargs cat")
        )
        assert not any(TOKEN in each for each in (*shown, *titles, *logs))


def test_thousands_of_users_are_applied_and_too_many_are_refused(bed):
    def apply(count):
        users = "".join(f"- {{name: u{number}, groups: [audit]}}\n" for number in range(count))
        bed.lab.path("n0", "/tmp/nas.yaml").write_text(f"users:\n{users}")
        return bed.ctl("apply /tmp/nas.yaml", check=False)

    bed.ctl("group add audit")
    assert "the most is 5000" in apply(5001)
    assert "2000 changes are made" in apply(2000)
    assert bed.on_all_nodes(lambda host: bed.lab.shell(host, "id -nG u1999")) == ["users audit\n"] * 3
