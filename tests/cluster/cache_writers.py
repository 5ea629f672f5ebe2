# SPDX-License-Identifier: GPL-3.0-or-later
"""Two offices and the main site write to the same files. Each function asserts that nothing is lost."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Final

from tests.cluster.cache_stage import Stage

_SITES: Final = ("c0", "c1", "main")
#: The first push is made without a fetch, so git has to refuse it if another site has pushed since.
#: With --write-back, git's lock file stays on the server until the push is delivered.
_PUSH: Final = """
origin=$PWD/project.git; cd /tmp/clone
until git commit -q --allow-empty -m {mark} && git push -q $origin main; do
    sleep 0.2
    if git fetch -q $origin main; then git reset -q --soft FETCH_HEAD; fi
done
"""
_CLONE: Final = """
rm -rf /tmp/clone; git init -q -b main /tmp/clone; cd /tmp/clone
git config user.name Clerk; git config user.email clerk@example.org; git config maintenance.auto false
"""


def append(stage: Stage, rounds: int) -> None:
    """The sites take turns without a pause, because NFS has no atomic append."""
    stage.main(": >diary")
    turns = [(site, f"{site}-{number}") for number in range(rounds) for site in _SITES]
    for site, mark in turns:
        _run(stage, site, f"echo {mark} >>diary")
    _wait_delivered(stage)
    assert stage.main("cat diary").split() == [mark for _site, mark in turns]


def sqlite(stage: Stage, rounds: int) -> None:
    """In each round, all sites begin a transaction at the same time."""
    stage.main("sqlite3 till.db 'CREATE TABLE sales (receipt); CREATE TABLE total AS SELECT 0 AS count'")
    sale = "BEGIN IMMEDIATE; INSERT INTO sales VALUES (randomblob(1500));"
    sale += "UPDATE total SET count = count + 1; COMMIT"
    with ThreadPoolExecutor() as pool:
        for _ in range(rounds):
            list(
                pool.map(lambda site: _run(stage, site, f"sqlite3 till.db '.timeout 50000' '{sale}'"), _SITES)
            )
    _wait_delivered(stage)
    audit = "SELECT count(*) FROM sales; SELECT count FROM total; PRAGMA integrity_check"
    assert stage.main(f"sqlite3 till.db '{audit}'").split() == [str(3 * rounds), str(3 * rounds), "ok"]


def git(stage: Stage, rounds: int) -> None:
    """The sites push to one branch: in turns, and in every fourth round at the same time."""

    def push(site: str, number: int) -> str:
        _run(stage, site, _PUSH.format(mark=(mark := f"{site}-{number}")))
        return mark

    stage.main(
        "git init -q --bare --template= -b main project.git; git -C project.git config receive.autogc false"
    )
    for site in _SITES:
        _run(stage, site, _CLONE)
    confirmed: list[str] = []
    with ThreadPoolExecutor() as pool:
        for number in range(rounds):
            sites = _SITES[number % 3 :] + _SITES[: number % 3]
            confirmed += (pool.map if number % 4 == 3 else map)(push, sites, [number] * 3)
    _wait_delivered(stage)
    stage.main("git -C project.git fsck")
    assert set(confirmed) == set(stage.main("git -C project.git log --format=%s").split())


def _run(stage: Stage, site: str, script: str) -> str:
    return stage.main(script) if site == "main" else stage.sh(script, site)


def _wait_delivered(stage: Stage) -> None:
    for office in _SITES[:2]:
        stage.wait_for("journal_names", 0, office)
        assert stage.status(host=office)["conflicts"] == 0
