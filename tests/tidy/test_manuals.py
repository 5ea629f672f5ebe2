# SPDX-License-Identifier: GPL-3.0-or-later
"""Manual pages written by hand describe their programs' options. Generated pages are checked elsewhere."""

from __future__ import annotations

import re
import shutil
import subprocess
import tomllib
from dataclasses import fields
from pathlib import Path

import pytest

from ctdbpy.admin.nas import file
from ctdbpy.nas import entries
from tests.tidy import tree

MAN = Path("docs/man")
PAGES = sorted(path for path in tree.files() if path.parent == MAN)


def _text(page: str) -> str:
    """A page's text as a reader sees it."""
    text = tree.text(MAN / page).replace("\\-", "-")
    return re.sub(r'^\.[A-Z]{1,2} |"|\\f.', "", text, flags=re.MULTILINE)


def test_every_program_has_a_page() -> None:
    scripts = tomllib.loads(tree.text(Path("pyproject.toml")))["project"]["scripts"]
    upstreams = ("ctdb", "ctdbd", "ltdbtool", "onnode", "ping_pong")
    programs = {plain if (plain := name.removeprefix("ctdbpy-")) in upstreams else name for name in scripts}
    assert programs <= {page.stem for page in PAGES}


@pytest.mark.parametrize(
    ("page", "source"),
    [
        ("ctdbpyd.8", "ctdbpy/daemon/start.py"),
        ("ctdbd.8", "ctdbpy/daemon/ctdbd.py"),
        ("ctdbpy-exporter.8", "ctdbpy/api/exporter.py"),
        ("ctdbpy-watch.8", "ctdbpy/api/changes/watcher.py"),
        ("ctdbpy-arbiter.8", "ctdbpy/arbiter/program.py"),
        ("ctdbpy-api.8", "ctdbpy/api/server.py"),
        ("ctdbpy-cache.8", "ctdbpy/cache/__main__.py"),
    ],
)
def test_a_page_names_every_option_of_its_program(page: str, source: str) -> None:
    options = set(re.findall(r'add_argument\([^)]*?"(--[a-z-]+)"', tree.text(Path(source))))
    assert options
    assert not {option for option in options if option not in _text(page)}


def test_the_page_of_onnode_names_its_options() -> None:
    options = re.findall(r"^    (-\w)", tree.text(Path("ctdbpy/cli/compat/onnode.py")), re.MULTILINE)
    assert options
    assert not [
        option for option in options if not re.search(rf"^{option}\b", _text("onnode.1"), re.MULTILINE)
    ]


def test_the_page_of_the_daemon_names_its_exit_codes() -> None:
    codes = {
        number
        for source in ("ctdbpy/daemon/start.py", "ctdbpy/core/membership/lease.py")
        for number in re.findall(r"^EXIT_\w+: Final = (\d+)", tree.text(Path(source)), re.MULTILINE)
    }
    assert codes >= {"1", "75"}
    status = _text("ctdbpyd.8").partition("\nEXIT STATUS\n")[2].partition("\nFILES\n")[0]
    assert not {code for code in codes if not re.search(rf"^{code}$", status, re.MULTILINE)}


@pytest.mark.skipif(shutil.which("man") is None, reason="man is not installed")
@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_man_shows_every_page_without_a_complaint(page: Path) -> None:
    shown = subprocess.run(
        ["man", "--warnings", "-P", "cat", "-l", str(tree.ROOT / page)],
        env={"PATH": "/usr/bin:/bin", "LC_ALL": "C.UTF-8", "MANWIDTH": "100"},
        capture_output=True,
        timeout=60,
        check=True,
    )
    assert shown.stderr == b""
    assert b"NAME" in shown.stdout


def test_the_reference_of_nas_yaml_names_every_key() -> None:
    keys = {*file._TOP, *(key for extras in file._EXTRAS.values() for key in extras)}
    for kind in (file.Domain, entries.Lun, *file._LISTS.values()):
        keys |= {each.name.replace("_", " ") for each in fields(kind) if each.name not in entries.DERIVED}
    text = "".join(tree.text(Path(f"docs/reference/{page}.md")) for page in ("nas-yaml", "iscsi"))
    assert not {key for key in keys if f"`{key}`" not in text}
