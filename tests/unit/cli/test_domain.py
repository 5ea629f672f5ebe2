# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl domain`: input. tests/cluster/test_domain.py has the commands against a real domain."""

from __future__ import annotations

import io

import pytest

from ctdbpy.admin.commands import domain as commands
from ctdbpy.admin.commands.definition import loggable
from ctdbpy.admin.commands.domain import join
from ctdbpy.cli.ctdbctl.domain import domain
from ctdbpy.cli.ctdbctl.framework.secrets import read_password
from ctdbpy.errors import InvalidArgument
from tests.tidy.tree import ROOT


@pytest.mark.parametrize(
    "bad",
    [
        {"realm": "LAB"},
        {"realm": "lab.test\n"},
        {"name": "-nas"},
        {"name": "sixteen-letters-x"},
        {"dns_server": ("dc.lab.test",)},
        {"dns_server": ("fe80::1%a\nb",)},
        {"user": "admin%hush"},
        {"password": ""},
        {"ou": "a\0"},
    ],
)
def test_bad_input_is_refused_before_the_cluster_is_asked(bad):
    with pytest.raises(InvalidArgument, match=r"\Acannot use .*\Z") as refused:
        join(None, **{"realm": "lab.test", "name": "nas", "password": "hush", **bad})
    assert "hush" not in str(refused.value)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_password_file_may_come_from_windows(encoding):
    assert read_password("admin", io.BytesIO(" pä%s \r\n".encode(encoding))) == " pä%s "


def test_the_manual_has_all_options_of_a_join():
    manual = (ROOT / "docs/how-to/domain.md").read_text()
    options = {(each.secondary_opts or each.opts)[0] for each in domain.commands["join"].params}
    assert {each for each in options if each not in manual} <= {"--yes", "-y", "--json", "--only"}


def test_a_password_in_the_user_name_is_not_logged():
    logged = loggable(commands.join, {"user": "Administrator%Secr3t", "password": "Secr3t"})
    assert "Administrator" in logged["user"] and "Secr3t" not in repr(logged)
