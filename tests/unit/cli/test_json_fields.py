# SPDX-License-Identifier: GPL-3.0-or-later
"""Programs depend on the fields of answers in JSON. New fields may be added, but none may be removed or
renamed.

`json_fields.txt` lists them. To add new ones: `CTDBPY_ADD_FIELDS=1 ./dev test unit/cli/test_json_fields.py`.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ctdbpy.cli.ctdbctl.program import main
from ctdbpy.client.databases import attach
from ctdbpy.wire.constants import DbFlag
from tests.unit.daemon.conftest import Cluster, wait_until

KNOWN = Path(__file__).with_name("json_fields.txt")
QUESTIONS = """
status; status --check; why; why 0; why recovery; why 192.0.2.1; events; node list; node status
node pnn; node ping; node uptime; node runstate; node pid; node role; node memory; node statistics
node history; node file; node ok-to-stop
ip list; ip info 192.0.2.1; ip interfaces; ip connections 192.0.2.1
db list; db status kept.tdb; db seqnum kept.tdb; db statistics kept.tdb; db cat kept.tdb; db keys kept.tdb
script list; script status; tunable list; tunable get MonitorInterval
cluster key status; cluster leader; cluster lmasters; cluster mode; cluster lock-status
config check; config show; config show --running; log level
clients; files; why file a; why client anna; version
domain status
share list; export list
top --count 1 --interval 0.2
"""


def fields(answer: Any, path: str = "") -> Iterator[str]:
    """The paths of all values, such as `nodes[].address`."""
    match answer:
        case dict():
            for name, value in answer.items():
                yield from (f"{path}.{name}".lstrip("."), *fields(value, f"{path}.{name}"))
        case list():
            for each in answer:
                yield from fields(each, f"{path}[]")


def test_no_field_of_an_answer_is_removed(
    make: Cluster, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    (daemon,) = make()
    (daemon.base / "public_addresses").write_text("192.0.2.1/24 lo\n")
    script = daemon.base / "events" / "legacy" / "10.test.script"
    script.parent.mkdir(parents=True)
    script.write_text("#!/bin/sh\n")
    script.chmod(0o755)
    daemon.start()
    daemon.wait_log("own flags UNHEALTHY -> OK")
    with daemon.connect() as connection:
        attach(connection, "kept.tdb", DbFlag.PERSISTENT)
    monkeypatch.setenv("CTDB_SOCKET", str(daemon.socket))
    monkeypatch.setenv("CTDB_BASE", str(daemon.base))
    monkeypatch.setenv("CTDB_TEST_MODE", "1")
    main(["db", "put", "kept.tdb", "key", "value"])

    def ask(question: str) -> Any:
        capfd.readouterr()
        main(["--json", *question.split()])
        said = capfd.readouterr()
        assert said.out and "error" not in json.loads(said.out), f"{question}: {said.err}"
        return json.loads(said.out)

    wait_until(lambda: ask("node history")["intervals"], "an interval of the history is over")
    questions = [each.strip() for each in QUESTIONS.replace("\n", ";").split(";") if each.strip()]
    found = {f"{question}: {field}" for question in questions for field in fields(ask(question))}
    known = set(KNOWN.read_text().splitlines()) if KNOWN.exists() else set()
    if os.environ.get("CTDBPY_ADD_FIELDS"):
        KNOWN.write_text("".join(f"{line}\n" for line in sorted(known | found)))
    assert not known - found, "these fields are gone"
