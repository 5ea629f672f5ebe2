# SPDX-License-Identifier: GPL-3.0-or-later
"""The public_addresses file."""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.config.schema.public_addresses import (
    ConfiguredAddress,
    load_public_addresses,
    parse_public_addresses,
    trailing_text_warnings,
)
from ctdbpy.errors import ConfigError


def test_a_line_is_an_address_with_its_prefix_and_interfaces() -> None:
    text = "# floating\n\n10.1.1.1/24 eth0\n  2001:DB8::1/64\teth1,bond0.7 \r\n"
    assert parse_public_addresses(text, "file") == (
        ConfiguredAddress("10.1.1.1", 24, ("eth0",)),
        ConfiguredAddress("2001:db8::1", 64, ("eth1", "bond0.7")),
    )


@pytest.mark.parametrize("rest", ["# office", " second floor", ", eth1", ","])
def test_text_after_the_interfaces_is_ignored_as_by_ctdbd(rest: str) -> None:
    (found,) = parse_public_addresses(f"10.1.1.1/24 eth0{rest if rest[0] == ',' else ' ' + rest}", "file")
    assert found.interfaces == ("eth0",)
    told = list(trailing_text_warnings([found], "file"))
    assert len(told) == (rest not in (",", "# office"))
    assert all("'10.1.1.1' can only use eth0" in line for line in told)


@pytest.mark.parametrize("text", ["", "\n \n", "# none\n"])
def test_a_file_without_addresses_is_valid(tmp_path: Path, text: str) -> None:
    (tmp_path / "file").write_text(text)
    assert load_public_addresses(tmp_path / "file") == ()


def test_a_missing_file_means_no_addresses(tmp_path: Path) -> None:
    assert load_public_addresses(tmp_path / "file") == ()


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("10.1.1.1 eth0", "the prefix length is missing"),
        ("10.1.1.1/255.255.254.0 eth0", "'255.255.254.0' is a netmask; write 10.1.1.1/23"),
        ("10.1.1.1/24;eth0", "a space is missing after '10.1.1.1/24'"),
        ("10.1.1.010/24 eth0", "a leading 0 may mean an octal number; write '10.1.1.10'"),
        ('"10.1.1.1/24" eth0', "write it without quotes"),
        ("10.1.1.1/33 eth0", "'33' is not a prefix length from 0 to 32"),
        ("10.1.1.1/٣ eth0", "not a prefix length"),
        ("10.1.1.1/ eth0", "not a prefix length"),
        ("::1/129 eth0", "from 0 to 128"),
        ("nas/24 eth0", "host names are not looked up"),
        ("10.1.1.1/24", "the interface is missing"),
        ("10.1.1.1/24 ,", "the interface is missing"),
        ("10.1.1.1/24 fifteen-letters", None),
        ("10.1.1.1/24 an-interface-name-too-long", "cannot be an interface name"),
        ("10.1.1.1/24 eth0,eth0", "named twice"),
    ],
)
def test_a_wrong_line_is_refused_with_its_number_and_reason(line: str, why: str | None) -> None:
    if why is None:
        assert len(parse_public_addresses(line, "file")) == 1
        return
    with pytest.raises(ConfigError) as caught:
        parse_public_addresses(f"\n{line}\n", "file")
    assert f"file:2: '{line}' is not valid: " in str(caught.value)
    assert why in str(caught.value)


def test_an_address_may_be_listed_only_once() -> None:
    with pytest.raises(ConfigError, match=r"file:2: '10\.1\.1\.1' is there already"):
        parse_public_addresses("10.1.1.1/24 eth0\n10.1.1.1/16 eth1\n", "file")


def test_a_comment_is_not_taken_for_an_interface() -> None:
    with pytest.raises(ConfigError, match="the interface is missing"):
        parse_public_addresses("10.1.1.1/24 # first floor", "file")
