# SPDX-License-Identifier: GPL-3.0-or-later
"""A site's own code for addresses that the daemon does not run is found."""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.host.interface_script import RELEASED, fingerprint, skipped_code_warnings

OURS = Path(__file__).resolve().parents[3] / "eventscripts" / "10.interface.script"
DEBIANS = Path("/usr/share/ctdb/events/legacy/10.interface.script")


def write(path: Path, text: str, mode: int = 0o755) -> Path:
    path.parent.mkdir(exist_ok=True)
    path.write_text(text)
    path.chmod(mode)
    return path


def found(etc: Path) -> list[str]:
    return [text.partition(" when an address moves")[0] for text in skipped_code_warnings(etc, etc)]


@pytest.mark.parametrize("script", [OURS, DEBIANS], ids=["ours", "debians"])
def test_a_released_script_is_known(script: Path) -> None:
    """After a change of our script, add its new fingerprint. Keep the old one if it was released."""
    if not script.exists():
        pytest.skip("Debian's ctdb is not installed")
    assert fingerprint(script) in RELEASED


def test_a_changed_script_is_reported_unless_only_comments_differ_or_it_is_disabled(tmp_path: Path) -> None:
    script = write(tmp_path / OURS.name, OURS.read_text() + "\n  # Copied for our site.\n")
    assert found(tmp_path) == []
    write(script, OURS.read_text().replace("takeip)", 'takeip) tell_the_cloud "$3"'))
    assert found(tmp_path) == [f"'{script}' was changed, but does not run"]
    script.chmod(0o644)
    assert found(tmp_path) == []


@pytest.mark.parametrize("name", ["rc.local", "rc.local.d/cloud"])
@pytest.mark.parametrize(
    ("text", "what"),
    [
        ("add_ip_to_iface() { :; }", "defines add_ip_to_iface"),
        ("ip_addr_del ()\n{ :; }\nfunction ip_addr_add { :; }", "defines ip_addr_add, ip_addr_del"),
        ('case $0 in *10.interface*) tell_the_cloud "$@" ;; esac', "has code for 10.interface"),
        ("# add_ip_to_iface() { :; }\nmy_add_ip_to_iface() { add_ip_to_iface a b c; }", ""),
        ("ethtool() { :; }", ""),
    ],
)
def test_hooks_for_addresses_are_reported(tmp_path: Path, name: str, text: str, what: str) -> None:
    (tmp_path / OURS.name).symlink_to(OURS)
    hooks = write(tmp_path / name, text)
    assert found(tmp_path) == ([f"'{hooks}' {what}, which does not run"] if what else [])
    hooks.chmod(0o644)
    assert found(tmp_path) == [], "functions reads only executable files"
