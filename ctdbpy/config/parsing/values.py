# SPDX-License-Identifier: GPL-3.0-or-later
"""Parses the values of settings.

The rules are those of the upstream program that reads the same file; checked against ctdb-config 4.17.
"""

from __future__ import annotations

import difflib
import os
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import Enum
from pathlib import Path

from ctdbpy.config.parsing.addresses import parse_address, why_not_an_address
from ctdbpy.config.parsing.loglevels import LOG_LEVELS, parse_log_level
from ctdbpy.wire.arbiter import format_endpoint, split_endpoint
from ctdbpy.wire.link_security import LinkSecurity

INT_MAX = 2**31 - 1
DIGITS_MAX = 30
SYSLOG_METHODS = ("nonblocking", "udp", "udp-rfc5424")
LOG_FORMATS = ("text", "json")


class QuorumSetting(Enum):
    """What a node needs in order to serve."""

    AUTO = "auto"
    MAJORITY = "majority"
    LOCK = "lock"
    NONE = "none"


Value = bool | int | str | Path | QuorumSetting | LinkSecurity | None


class InvalidValue(Exception):
    """A value is not valid. The text says why and how to correct it. Callers in `config` always catch it."""


@dataclass(frozen=True, slots=True)
class ParseContext:
    """Used when a value is parsed: the directory of scripts, and a function that takes warnings."""

    etc: Path
    warn: Callable[[str], None]


def read_string(text: str, _context: ParseContext) -> str:
    return text


def read_boolean(text: str, _context: ParseContext) -> bool:
    match text.lower():
        case "true" | "yes":
            return True
        case "false" | "no":
            return False
        case _:
            raise InvalidValue("write true, yes, false or no")


def read_boolean_or_auto(text: str, context: ParseContext) -> bool | None:
    if text.lower() == "auto":
        return None
    try:
        return read_boolean(text, context)
    except InvalidValue:
        raise InvalidValue("write auto, true, yes, false or no") from None


def read_integer(minimum: int) -> Callable[[str, ParseContext], int]:
    def read(text: str, context: ParseContext) -> int:
        # Like C's strtol with base 0, with which ctdbd reads the same file.
        match = re.match(r"0[xX][0-9a-fA-F]+|[+-]?[0-9]+", text)
        if match is None:
            raise InvalidValue("write a whole number")
        number = parse_c_integer(match.group())
        if note := octal_warning(match.group()):
            context.warn(note)
        if match.end() < len(text):
            context.warn(
                f"reads {number} and ignores '{text[match.end() :].strip()}'; write the number alone"
            )
        if not minimum <= number <= INT_MAX:
            raise InvalidValue(f"write a number from {minimum} to {INT_MAX}")
        return number

    return read


def parse_c_integer(digits: str) -> int:
    """Parse a number as C does: 0x begins a hexadecimal number, 0 an octal one (up to the first other digit).

    Raises InvalidValue for more digits than any setting can have.
    """
    if len(digits) > DIGITS_MAX:
        raise InvalidValue("the number is far too long")
    sign = -1 if digits.startswith("-") else 1
    digits = digits.lstrip("+-")
    if digits[:2].lower() == "0x":
        return sign * int(digits, 16)
    if digits.startswith("0"):
        octal = re.match(r"[0-7]+", digits)
        return sign * int(octal.group() if octal else "0", 8)
    return sign * int(digits)


def octal_warning(digits: str) -> str:
    """A warning for a number that is octal because of its leading 0, probably by accident; "" for others."""
    digits = digits.lstrip("+-")
    if not digits.isdecimal() or parse_c_integer(digits) == int(digits):
        return ""
    number = parse_c_integer(digits)
    return f"reads {number}, as ctdbd does: a leading 0 means octal; write the number without it"


def read_port(text: str, context: ParseContext) -> int:
    number = read_integer(1)(text, context)
    if number > 65535:
        raise InvalidValue("write a port from 1 to 65535")
    return number


def read_log_level(text: str, _context: ParseContext) -> int:
    level = parse_log_level(text)
    if level is None:
        raise InvalidValue(f"write {', '.join(LOG_LEVELS)} or a number from 0 to 10")
    return level


def read_log_location(text: str, _context: ParseContext) -> str:
    kind, colon, rest = text.partition(":")
    if kind == "file" and colon and rest not in ("", "-") and not Path(rest).parent.is_dir():
        raise InvalidValue(f"the directory '{Path(rest).parent}' does not exist; create it or name another")
    if kind == "file" or (kind == "syslog" and (not colon or rest in SYSLOG_METHODS)):
        return text
    raise InvalidValue(
        f"write file:PATH, syslog or syslog:METHOD, where METHOD is {', '.join(SYSLOG_METHODS)}"
    )


def read_log_format(text: str, _context: ParseContext) -> str:
    if text.lower() not in LOG_FORMATS:
        raise InvalidValue(f"write {' or '.join(LOG_FORMATS)}")
    return text.lower()


def read_command(text: str, _context: ParseContext) -> str:
    program = text.split(maxsplit=1)[0]
    if not program.startswith("/"):
        raise InvalidValue("write the full path of the program")
    if not os.path.isfile(program) or not os.access(program, os.X_OK):
        raise InvalidValue(f"'{program}' is not there or not executable; install it or name another")
    return text


def read_device(text: str, _context: ParseContext) -> str:
    if not text.startswith("/"):
        raise InvalidValue("write the full path of the device")
    return text


def read_address(text: str, _context: ParseContext) -> str:
    address = parse_address(text)
    if address is None:
        raise InvalidValue(why_not_an_address(text))
    return address


def read_transport(text: str, _context: ParseContext) -> str:
    if text != "tcp":
        raise InvalidValue("only 'tcp' exists; leave the line out")
    return text


def read_directory(text: str, _context: ParseContext) -> Path:
    if not Path(text).is_dir():
        raise InvalidValue("this directory does not exist; create it or name another")
    return Path(text)


def read_script(text: str, context: ParseContext) -> Path:
    script = context.etc / Path(text).name
    if not script.is_file():
        raise InvalidValue(f"'{script}' is not there; scripts live in '{context.etc}'")
    if not os.access(script, os.X_OK):
        raise InvalidValue(f"'{script}' is not executable; run chmod +x on it")
    return script


def read_quorum(text: str, _context: ParseContext) -> QuorumSetting:
    try:
        return QuorumSetting(text.lower())
    except ValueError:
        raise InvalidValue("write auto, majority, lock or none") from None


def read_arbiter(text: str, _context: ParseContext) -> str:
    try:
        return format_endpoint(*split_endpoint(text))
    except ValueError:
        raise InvalidValue("write a host's IP address, such as 192.0.2.9 or 192.0.2.9:4380") from None


def read_link_security(text: str, _context: ParseContext) -> LinkSecurity:
    try:
        return LinkSecurity(text.lower())
    except ValueError:
        raise InvalidValue("write allow, prefer or require") from None


def did_you_mean(name: str, known: Iterable[str]) -> str:
    """A hint with the most similar known name, "" if none is similar."""
    similar = difflib.get_close_matches(name.lower(), sorted(known), n=1)
    return f"; did you mean '{similar[0]}'?" if similar else ""
