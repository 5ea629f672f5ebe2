# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads the steps of a page of the manual, and follows them on booted hosts.

A step is an `sh` block. Its first line tells the reader, and this module, where it runs: `# on n0`,
`# on each node` or `# on a client`, and then perhaps `; repeat until the output is as below`. A `text` block
right after it is its whole output, in which `...` stands for anything.
"""

from __future__ import annotations

import os
import pty
import re
import select
import shlex
import subprocess
import time
import tty
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from ctdbpy.errors import LabError
from ctdbpy.lab import wait_until
from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack.booted import BootedLab, Host
from ctdbpy.lab.stack.domain import ADMIN_PASSWORD

DOCS = Path(__file__).resolve().parents[2] / "docs"
TIMEOUT_S = 600
SETTLE_TIMEOUT_S = 180
_FIRST_LINE = re.compile(r"# on (n\d|each node|a client)(; repeat until the output is as below)?\n")
#: What programs ask, and what the reader types.
ANSWERS = {
    "continue connecting": "yes",
    "Go on?": "y",
    "Password of 'Administrator'": ADMIN_PASSWORD,
    "Password for [LAB\\Administrator]": ADMIN_PASSWORD,
    "SMB password": PASSWORD,
    "Password for": PASSWORD,
    "Password of": PASSWORD,
    "Repeat for confirmation": PASSWORD,
}


@dataclass(frozen=True)
class Step:
    script: str
    place: str
    is_repeated: bool
    output: str

    def matches(self, screen: str) -> bool:
        """Whether the screen shows the page's output. Widths of columns and line breaks do not count."""
        parts = (re.escape(" ".join(part.split())) for part in (self.output or "...").split("..."))
        return bool(re.fullmatch(".*".join(parts), " ".join(screen.split())))


def read_steps(page: str, skipped: Collection[str] = ()) -> list[Step]:
    """The steps of a page, except those below the `skipped` headings."""
    steps = []
    for section in re.split(r"^##+ ", (DOCS / page).read_text(encoding="utf-8"), flags=re.MULTILINE):
        if section.partition("\n")[0] in skipped:
            continue
        for script, output in re.findall(r"```sh\n(.*?)```\n(?:\n```text\n(.*?)```)?", section, re.DOTALL):
            first = _FIRST_LINE.match(script)
            assert first, f"{page} does not say where this runs:\n{script}"
            steps.append(Step(script, first[1], bool(first[2]), output))
    assert steps, page
    return steps


def packages(steps: Collection[Step]) -> list[str]:
    """What the steps install. It has to be in the image, because the hosts reach no mirror."""
    lists = re.findall(r"apt-get install (.+)", "".join(step.script for step in steps))
    return sorted(set(" ".join(lists).split()))


def follow(lab: BootedLab, step: Step) -> None:
    places = {"each node": lab.nodes, "a client": [lab.client]} | {node.name: [node] for node in lab.nodes}
    with ThreadPoolExecutor() as pool:
        screen, *_ = pool.map(lambda host: _follow_on(host, step), places[step.place])
    # The page says in words where this line goes.
    if key := re.search(r"^ssh-ed25519 .*\n", screen, re.MULTILINE):
        for host in (*lab.nodes[1:], lab.ceph):
            if host.pid:
                host.shell("mkdir -p .ssh; cat >>.ssh/authorized_keys", stdin=key[0])


def _follow_on(host: Host, step: Step) -> str:
    code, screen = 0, ""

    def is_done() -> bool:
        nonlocal code, screen
        code, screen = run_on_terminal(host, step.script)
        return not step.is_repeated or (code == 0 and step.matches(screen))

    with suppress(LabError):
        wait_until("the output appears", is_done, timeout_s=SETTLE_TIMEOUT_S, pause_s=3)
    print(f"--- {host.name}\n{step.script}{screen}")
    assert code == 0, f"{step.script}exits with {code} on {host.name}:\n{screen}"
    assert step.matches(screen), f"{step.script}prints:\n{screen}\nbut the page shows:\n{step.output}"
    return screen


def run_on_terminal(host: Host, script: str) -> tuple[int, str]:
    """Run a script and answer its questions. Return its exit code, and what stays on the screen."""
    terminal, other_end = pty.openpty()
    command = ["setsid", "--ctty", "--wait", "bash", "-ec", script]
    if host.is_guest:
        # Only bytes reach a guest, so it needs a terminal of its own.
        tty.setraw(other_end)
        command = ["script", "-qec", shlex.join(command[3:]), "/dev/null"]
    argv = host.argv("env", "NO_COLOR=1", "COLUMNS=200", *command)
    process = subprocess.Popen(argv, stdin=other_end, stdout=other_end, stderr=other_end)
    data, answered, end_s = b"", 0, time.monotonic() + TIMEOUT_S
    try:
        while True:
            assert time.monotonic() < end_s, f"{script}does not end:\n{data.decode(errors='replace')}"
            has_ended = process.poll() is not None
            if select.select([terminal], [], [], 0.2)[0]:
                data += os.read(terminal, 65536)
            elif has_ended:
                break
            else:
                line = data[answered:].rpartition(b"\n")[2].decode(errors="replace")
                if answer := next((text for words, text in ANSWERS.items() if words in line), None):
                    answered = len(data)
                    os.write(terminal, f"{answer}\n".encode())
    finally:
        process.kill()
        process.wait()
        os.close(terminal)
        os.close(other_end)
    lines = re.sub(r"\x1b\[[\d;?]*[A-Za-z]", "", data.decode(errors="replace")).split("\n")
    return process.returncode, "\n".join(line.rstrip("\r").rpartition("\r")[2] for line in lines)
