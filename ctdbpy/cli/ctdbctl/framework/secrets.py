# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads passwords and the like. They are never arguments, which all users of a host can see."""

from __future__ import annotations

import codecs
import sys
from typing import BinaryIO, Final

import click

from ctdbpy.errors import ClientError

_BYTES_MAX: Final = 4096

password_option = click.option(
    "--password-file",
    type=click.File("rb"),
    metavar="FILE",
    help="Read the user's password from the first line of FILE, or with - from stdin. Default: ask.",
)


def read_password(user: str, file: BinaryIO | None) -> str:
    """The first line of the file, or the answer to a prompt. Raises ClientError."""
    return read_secret("password", user, file)


def read_secret(what: str, owner: str, file: BinaryIO | None, *, is_repeated: bool = False) -> str:
    """The first line of the option --WHAT-file, or the answer to a prompt. Raises ClientError."""
    if file is None or file.isatty():
        if not sys.stdin.isatty():
            raise ClientError(f"cannot ask for the {what} without a terminal: add --{what.lower()}-file")
        prompt = f"{what[0].upper()}{what[1:]} of {owner!r}"
        return str(click.prompt(prompt, hide_input=True, confirmation_prompt=is_repeated, err=True))
    data = file.read(_BYTES_MAX)
    try:
        # Windows PowerShell writes UTF-16.
        text = data.decode("utf-16" if data.startswith(codecs.BOM_UTF16_LE) else "utf-8-sig")
    except UnicodeDecodeError:
        raise ClientError(f"cannot read the {what}: the file is not in UTF-8") from None
    return text.partition("\n")[0].removesuffix("\r")
