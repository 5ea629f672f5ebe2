# SPDX-License-Identifier: GPL-3.0-or-later
"""A support bundle contains useful data, and no secret."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from ctdbpy.diagnosis.logs.reader import follow_argv
from ctdbpy.diagnosis.support_bundle.archive import MAX_SAMBA_LOGS, samba_logs
from ctdbpy.diagnosis.support_bundle.masking import MASK, mask_data, mask_text
from tests.unit.cli.conftest import Run
from tests.unit.daemon.conftest import LIMIT_S, Daemon

pytestmark = pytest.mark.release

SECRET = "hunter2-Geheim"


@pytest.mark.parametrize(
    "text",
    [
        f"password = {SECRET}",
        f"CTDB_LDAP_PASSWORD='{SECRET}'",
        f'export API_KEY="{SECRET}"',
        f"SMTP_PASS={SECRET}",
        f"  bind secret: {SECRET}",
        f'{{"password": "{SECRET}", "user": "x"}}',
        f"- {{user: a, password: {SECRET}}}",
        f"command: mount -o user=a,password={SECRET} //server/share",
        f"exec tool --password {SECRET} --quiet",
        f"exec tool --auth-token='{SECRET}'",
        f"net -U administrator%{SECRET} ads info",
        f"asked https://user:{SECRET}@monitor.example/api",
        f"password: |\n    {SECRET}\n    {SECRET}\nother: 1",
        f"password:\n    {SECRET}\nother: 1",
        f"PASSWORD='one\n{SECRET}'\nother=1",
        f"cluster key: {SECRET}",
        f"tool key={SECRET}",
        f"preshared_key: {SECRET}",
        f"rocommunity = {SECRET}",
        f"FENCE_CRED=admin%{SECRET}",
        f"incominguser john {SECRET}",
        f"fence command = fence_ipmilan -a 10.0.0.5 -l admin -p {SECRET} --lanplus",
        f"fence command = /etc/ctdbpy/fence {SECRET}",
        f"fence command = /etc/ctdbpy/fence -p '{SECRET}'",
        f'fence_ipmilan -l "admin" -p "one {SECRET}"',
        f"FENCE='fence_ipmilan -l admin -p{SECRET}'",
        f"cluster: {{fence command: /usr/sbin/fence_apc -p {SECRET}}}",
        f"-----BEGIN RSA PRIVATE KEY-----\n{SECRET}\n-----END RSA PRIVATE KEY-----\nother",
    ],
)
def test_secrets_are_removed(text: str) -> None:
    masked = mask_text(text)
    assert SECRET not in masked
    assert MASK in masked
    assert masked.count("\n") == text.count("\n") + 1
    if "other" in text:
        assert "other" in masked


@pytest.mark.parametrize(
    "text",
    [
        "log level = INFO\n",
        "nodes:\n  - {number: 0, address: 10.0.0.1}\n",
        "vacuum of secrets.tdb: 3 records\n",
    ],
)
def test_ordinary_values_stay(text: str) -> None:
    assert mask_text(text) == text


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        (f"fence command = /x/fence --password {SECRET} --ip=10.0.0.5", "--ip=10.0.0.5"),
        (f"cluster lock = !/x/lock --token {SECRET} --url=http://a", "--url=http://a"),
        (f"fence command = fence_ipmilan -a 10.0.0.5 -p {SECRET}", "fence_ipmilan -a 10.0.0.5 -p "),
        (f"- {{user: a, password: {SECRET}, port: 7}}", "port: 7"),
        (f"mount -o password={SECRET},vers=3 //server/share", ",vers=3 //server/share"),
        (f"exec tool key={SECRET} ip=10.0.0.5", "ip=10.0.0.5"),
        (f"FENCE='fence_ipmilan -l admin -p {SECRET}'", "-l admin -p "),
        ("ssh -p 22 host; mkdir -p /var/lib/ctdb", "ssh -p 22 host; mkdir -p /var/lib/ctdb"),
        ("hot keys: 3, monkey: 1, passed: yes", "hot keys: 3, monkey: 1, passed: yes"),
    ],
)
def test_text_beside_a_secret_stays(text: str, shown: str) -> None:
    masked = mask_text(text)
    assert SECRET not in masked
    assert shown in masked


def test_of_a_fence_command_only_the_program_is_shown() -> None:
    facts = {"[cluster] fence command": f"/x/fence --ip=10.0.0.5 {SECRET}", "key": "0x12"}
    assert mask_data(facts) == {
        "[cluster] fence command": f"/x/fence --ip=10.0.0.5 {MASK}",
        "key": "0x12",
    }


def test_data_keeps_its_structure() -> None:
    data = {
        "password": SECRET,
        "nodes": [{"api_key": 1, "n": 2, "text": f"x --token {SECRET}"}],
        "tokens": {"a": 1},
    }
    assert mask_data(data) == {
        "password": MASK,
        "nodes": [{"api_key": MASK, "n": 2, "text": f"x --token {MASK}"}],
        "tokens": {"a": 1},
    }


def _files(bundle: Path) -> dict[str, str]:
    with tarfile.open(bundle) as archive:
        found = {}
        for entry in archive.getmembers():
            stream = archive.extractfile(entry)
            assert stream is not None
            found[entry.name.partition("/")[2]] = stream.read().decode()
        return found


def test_a_bundle_holds_answers_configuration_and_log(daemon: Daemon, run: Run, tmp_path: Path) -> None:
    base = daemon.base
    (base / "events" / "legacy").mkdir(parents=True)
    (base / "script.options").write_text(f"CTDB_TEST_PASSWORD={SECRET}\nCTDB_TEST_OTHER=seen\n")
    environ = {"CTDB_BASE": str(base), "CTDB_TEST_MODE": "yes"}
    done = run("support-bundle", "-o", str(tmp_path / "b.tar.gz"), socket=daemon.socket, **environ)
    assert done.returncode == 0, done.stderr
    assert (tmp_path / "b.tar.gz").stat().st_mode & 0o777 == 0o600
    files = _files(tmp_path / "b.tar.gz")
    assert json.loads(files["answers/status.json"])["this_node"] == 0
    assert json.loads(files["nodes/0/node-statistics.json"])
    options = next(text for name, text in files.items() if name.endswith("script.options"))
    assert "CTDB_TEST_OTHER=seen" in options
    assert json.loads(files["about.json"])["host"]
    assert "never run" in json.loads(files["answers/script-status-takeip.json"])["said"]
    assert not [said for said in json.loads(files["about.json"])["absent"] if said.startswith("script ")]
    assert not [name for name, text in files.items() if SECRET in text]


def test_modules_in_the_current_directory_are_not_run(run: Run, tmp_path: Path) -> None:
    (tmp_path / "json.py").write_text("open('run as root', 'w')\n")
    environ = {"CTDB_BASE": str(tmp_path), "CTDB_TEST_MODE": "yes"}
    done = run("support-bundle", "-o", "b.tar.gz", cwd=tmp_path, **environ)
    assert done.returncode == 0, done.stderr
    assert not (tmp_path / "run as root").exists()


def test_the_newest_logs_of_samba_are_included(tmp_path: Path) -> None:
    for number in range(MAX_SAMBA_LOGS + 3):
        (tmp_path / f"log.client{number}").touch()
        os.utime(tmp_path / f"log.client{number}", (number, number))
    (tmp_path / "log.smbd.1.gz").touch()
    found = [each.name for each in samba_logs(tmp_path)]
    assert found == [f"log.client{number}" for number in range(MAX_SAMBA_LOGS + 2, 2, -1)]
    assert samba_logs(tmp_path / "nowhere") == []


def test_it_works_without_a_daemon_and_overwrites_no_file(run: Run, tmp_path: Path) -> None:
    environ = {"CTDB_BASE": str(tmp_path), "CTDB_TEST_MODE": "yes"}
    bundle = tmp_path / "b.tar.gz"
    done = run("support-bundle", "--json", "-o", str(bundle), **environ)
    assert done.returncode == 0, done.stderr
    answer = json.loads(done.stdout)
    assert any(line.startswith("status: ") for line in answer["absent"])
    told = run("support-bundle", "-o", str(tmp_path / "c.tar.gz"), **environ).stdout
    assert f"without {len(answer['absent'])} answers that could not be had" in told
    size = os.path.getsize(bundle)
    again = run("support-bundle", "-o", str(bundle), **environ)
    assert (again.returncode, "it exists already" in again.stderr) == (1, True)
    assert os.path.getsize(bundle) == size


@pytest.mark.parametrize("location", ["file:", "file:-"])
def test_the_log_of_a_daemon_that_writes_to_standard_error_is_the_journal(location: str) -> None:
    assert follow_argv(location, 5) == follow_argv("syslog", 5)
    assert follow_argv(location, 5)[0] == "journalctl"


def test_log_show_names_the_journal_if_it_finds_no_log(run: Run, tmp_path: Path) -> None:
    (tmp_path / "ctdb.conf").write_text("[logging]\nlog level = none such\n")
    (tmp_path / "nodes").write_text("127.0.0.1\n")
    said = run("log", "show", CTDB_BASE=str(tmp_path), CTDB_TEST_MODE="yes")
    assert (said.returncode, "journalctl -u ctdbpyd" in said.stderr) == (1, True)


def test_a_question_that_hangs_or_crashes_does_not_cost_the_bundle(tmp_path: Path) -> None:
    code = (
        "import signal, sys\nfrom ctdbpy.cli import ctdbctl\n"
        "from ctdbpy.cli.ctdbctl import support_bundle as bundle\n"
        "from ctdbpy.diagnosis.support_bundle import archive\n"
        "archive._TIMEOUT_S, archive._SYSTEM_COMMANDS = 0.5, ()\n"
        "bundle.main = lambda words: signal.pause() if 'status' in words else 1 / 0\n"
        "sys.exit(ctdbctl.main())"
    )
    environ = {**os.environ, "CTDB_BASE": str(tmp_path), "CTDB_TEST_MODE": "yes"}
    argv = [sys.executable, "-c", code, "support-bundle", "-o", str(tmp_path / "b.tar.gz")]
    subprocess.run(argv, env=environ, timeout=LIMIT_S, check=True)
    absent = json.loads(_files(tmp_path / "b.tar.gz")["about.json"])["absent"]
    assert "status: timed out after 0.5 s" in absent
    assert any(line.startswith("config show: ") for line in absent)
