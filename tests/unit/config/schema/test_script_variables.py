# SPDX-License-Identifier: GPL-3.0-or-later
"""The table of options lists exactly the options that event scripts and their services read."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from ctdbpy.config.schema.script_variables import (
    VARIABLES,
    WITHOUT_EFFECT,
    number,
    why_invalid,
    why_unknown,
)
from tests.tidy.tree import subject_sources

ROOT = Path(__file__).resolve().parents[4]
#: Set by the daemon or by the scripts themselves, not by an administrator.
OWN = {
    "CTDB_BASE",
    "CTDB_DBDIR",
    "CTDB_DBDIR_PERSISTENT",
    "CTDB_DBDIR_STATE",
    "CTDB_HELPER_BINDIR",
    "CTDB_DEBUGLEVEL",
    "CTDB_LOGGING",
    "CTDB_MY_PUBLIC_IPS_CACHE",
    "CTDB_PLATFORM_STYLE",
    "CTDB_SCRIPT_VARDIR",
    "CTDB_SOCKET",
    "CTDB_TEST_MODE",
}


def sources() -> Iterator[Path]:
    yield from subject_sources()
    yield from (path for path in (ROOT / "eventscripts").iterdir() if path.is_file())


def test_the_table_lists_the_options_that_scripts_read() -> None:
    read = {name for path in sources() for name in re.findall(r"\bCTDB_[A-Z0-9_]+\b", path.read_text())}
    assert read - OWN - WITHOUT_EFFECT == VARIABLES.keys()


@pytest.mark.release
def test_numbers_have_the_same_bounds_as_in_the_services() -> None:
    found = 0
    for path in subject_sources():
        for node in ast.walk(ast.parse(path.read_text())):
            match node:
                case ast.Call(ast.Attribute(attr="option_int"), [ast.Constant(str(name)), *_], keywords):
                    if all(isinstance(each.value, ast.Constant) for each in keywords):
                        bounds = {str(each.arg): ast.literal_eval(each.value) for each in keywords}
                        assert VARIABLES[name].description == number(**bounds).description
                        found += 1
                case ast.Call(ast.Attribute(attr="option_bool"), [ast.Constant(str(name)), *_]) | ast.Call(
                    ast.Name("FileServer"), [*_, ast.Constant(str(name))]
                ):
                    assert VARIABLES[name].description == "'yes' or 'no'"
                    found += 1
    assert found > 10


@pytest.mark.parametrize(
    ("name", "good", "bad"),
    [
        ("CTDB_BACKUP_TIME", "3:05", "3:60"),
        ("CTDB_MONITOR_FILESYSTEM_USAGE", "/var:80:95 /:90", "/var:x"),
        ("CTDB_MONITOR_MEMORY_USAGE", ":90", "101"),
        ("CTDB_MONITOR_LOAD", "500", "much"),
        ("CTDB_NATGW_STATIC_ROUTES", "10.0.0.0/24 10.1.0.0/24@10.0.0.1", "10.0.0.0/24@"),
        ("CTDB_NATGW_PUBLIC_IP", "10.0.0.1/24", "10.0.0.1"),
        ("CTDB_NFS_SERVER", "ganesha", "Ganesha 5"),
        ("CTDB_PERSISTENT_DB_BACKUP_MODE", "0700", "rwx"),
        ("CTDB_SAMBA_CHECK_PORTS", "445 139", "445,139"),
        ("CTDB_SAMBA_SKIP_SHARE_CHECK", "TRUE", "yes, please"),
        ("CTDB_VSFTPD_MONITOR_THRESHOLDS", "1:2", "1:2:3"),
        ("OF_MY_OWN", "anything", ""),
    ],
)
def test_a_value_that_no_script_accepts_is_found(name: str, good: str, bad: str) -> None:
    assert why_invalid(name, good) == ""
    assert why_invalid(name, bad).startswith("it must be ") is bool(bad)


def test_an_unknown_name_has_a_hint() -> None:
    assert why_unknown("CTDB_NFS_THREADS") == why_unknown("CTDB_NFS_STATE_MNT") == why_unknown("LANG") == ""
    assert why_unknown("CTDB_SAMBA_SKIP_SHARE_CHEK").endswith("did you mean 'CTDB_SAMBA_SKIP_SHARE_CHECK'?")
    assert "script enable 50.samba" in why_unknown("CTDB_MANAGES_SAMBA")
    assert why_unknown("CTDB_SOMETHING") == "no event script knows it"
