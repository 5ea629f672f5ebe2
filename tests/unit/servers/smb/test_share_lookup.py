# SPDX-License-Identifier: GPL-3.0-or-later
"""Which sections stay in their files, and which get a placeholder. Each host has the account `daemon`."""

from __future__ import annotations

import pytest

from ctdbpy.servers.smb import conf_files, passwords, testparm
from ctdbpy.servers.smb.section_files import SectionFiles, folded
from ctdbpy.servers.smb.share_lookup import ShareLookup

pytestmark = pytest.mark.programs("testparm")
VARIANTS = "include = DIR/%U.conf"


@pytest.fixture
def look_up(tmp_path, monkeypatch):
    monkeypatch.setattr(passwords, "users", lambda **_: {"daemon": True})

    def look_up(name, above, variant="", *, is_adopted=False):
        main = tmp_path / "smb.conf"
        text = f"[global]\n{above}\n[{name}]\npath = /srv\nctdbpy:managed = yes\n"
        main.write_text(text.replace("DIR", str(tmp_path)))
        (tmp_path / "anna.conf").write_text(variant)
        (tmp_path / "laser").write_text("laser|Office:\n")
        configuration = testparm.read_for_command(str(main))
        if is_adopted:
            SectionFiles(main).comment_out([folded(name)])
        return ShareLookup(configuration, SectionFiles(main))

    return look_up


@pytest.mark.parametrize(
    ("name", "above", "variant", "reason"),
    [
        ("Daemon", "[Homes]", "", "would get the home"),
        ("Laser", "usershare path = DIR\nusershare max shares = 1", "", "a usershare"),
        ("Laser", "printcap name = DIR/laser\n[printers]\npath = /tmp", "", "the printer"),
        ("docs", "usershare template share = Docs", "", "template"),
        ("my docs", "[mydocs]\npath = /tmp", "", "cannot tell"),
        ("docs", VARIANTS, "[Docs]\nread only = no", "sets or copies"),
        ("docs", VARIANTS, "[mine]\ncopy = docs", "sets or copies"),
        ("docs", VARIANTS, "log level = 3\nWriteable = yes", "'Writeable'"),
        ("docs", "config file = DIR/%U.conf", "", "config file"),
        ("docs", "[docs]\npath = /srv\ninclude = DIR/anna.conf", "", "later content"),
    ],
)
def test_a_section_stays_if_some_client_would_notice_its_move(look_up, name, above, variant, reason):
    assert reason in look_up(name, above, variant).obstacle(name, [folded(name)])


@pytest.mark.parametrize(
    ("name", "above", "variant", "needs_placeholder"),
    [
        ("docs", "default service = docs\n[homes]", "", False),
        ("docs", VARIANTS, "log level = 3\nno such = 1\n[mine]\nread only = no", False),
        ("daemon", "", "", True),
        ("bin", "preload = bin\n[homes]", "", True),
        ("docs", "fruit:time machine = yes", "", True),
        ("docs", "spotlight = yes", "", True),
        ("docs", "security = domain\nidmap config * : range = 3000-3999\n[homes]", "", True),
    ],
)
def test_any_other_section_moves(look_up, name, above, variant, needs_placeholder):
    assert not look_up(name, above, variant).obstacle(name, [name])
    assert bool(look_up(name, above, variant, is_adopted=True).placeholders()) is needs_placeholder


def test_what_an_earlier_adoption_has_changed_is_repaired_or_reported(look_up):
    lookup = look_up("Daemon", f"{VARIANTS}\n[homes]", "[daemon]\nguest ok = yes", is_adopted=True)
    assert "look there" in next(lookup.repairs(lookup.placeholders()))
    assert "anna.conf" in dict(lookup.lasting_differences())["Daemon"]


def test_placeholders_stay_last_and_leave_no_trace():
    own = b"[docs]\npath = /srv\n"
    text = conf_files.with_placeholders(own, ["Büro", "a"])
    assert conf_files.placeholders(text) == ["Büro", "a"]
    assert conf_files.with_placeholders(text, ["Büro", "a"]) == text
    assert conf_files.with_placeholders(text, []) == own
    assert conf_files.with_placeholders(text + b"guest ok = yes\n", ["a"]).startswith(
        own + b"\n[global]\nguest ok"
    )


def test_placeholders_get_the_defaults_of_the_registry_on_the_way_back(tmp_path):
    main = tmp_path / "smb.conf"
    main.write_bytes(conf_files.with_placeholders(b"[global]\n", ["docs"]))
    conf_files.make_standalone(main)
    assert "[docs]" in main.read_text().partition("include = registry")[2]
