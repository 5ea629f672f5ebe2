# SPDX-License-Identifier: GPL-3.0-or-later
"""The credentials file with which a client authenticates to the API.

`ctdbctl api grant` creates it. It holds the cluster's CA certificate in PEM, and either a client certificate
with its key or a line `Token: …`. Anyone who can read the file gets its role.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.config.parsing.files import decode_text
from ctdbpy.errors import ClientError, ConfigError

#: Environment variable with the path of the file.
PATH_VARIABLE: Final = "CTDBPY_CREDENTIALS"
_DEFAULT_PATH: Final = "~/.config/ctdbpy/credentials.pem"
_PEM_BLOCK: Final = re.compile(r"-----BEGIN ([A-Z ]+)-----.*?-----END \1-----\n?", re.DOTALL)
_TOKEN: Final = re.compile(r"^[ \t]*Token:[ \t]*(\S+)[ \t]*$", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Credentials:
    """`authority` is the CA certificate. The other fields are "" if unused."""

    authority: str
    certificate: str = ""
    key: str = ""
    token: str = ""

    def text(self, about: str) -> str:
        """Format the file, with the comment `about` as its first line."""
        token = f"Token: {self.token}\n" if self.token else ""
        return f"{about}\n{token}{self.key}{self.certificate}{self.authority}"

    @classmethod
    def parse(cls, text: str, source: str) -> Credentials:
        """Read the content of such a file. Raises ClientError."""
        # Mail programs and terminals indent lines, and add blanks or empty lines.
        text = "".join(f"{line.strip()}\n" for line in text.splitlines() if line.strip())
        blocks = [(found[1], found[0]) for found in _PEM_BLOCK.finditer(text)]
        certificates = [block for kind, block in blocks if kind == "CERTIFICATE"]
        key = next((block for kind, block in blocks if kind.endswith("PRIVATE KEY")), "")
        token = _TOKEN.search(text)
        if not certificates or (len(certificates) > 1) != bool(key) or not (key or token):
            raise ClientError(
                f"cannot use '{source}': it has no credentials for the API; make some on a node: "
                "'ctdbctl api grant NAME'"
            )
        return cls(certificates[-1], certificates[0] if key else "", key, token[1] if token else "")

    @classmethod
    def read(cls, path: str | os.PathLike[str] | None = None) -> Credentials:
        """Read the file at `path`, or at CTDBPY_CREDENTIALS, or in the user's configuration.

        Raises ClientError.
        """
        file = Path(path or os.environ.get(PATH_VARIABLE) or _DEFAULT_PATH).expanduser()
        try:
            text = decode_text(file.read_bytes(), str(file), is_secret=True)
        except ConfigError as error:
            raise ClientError(str(error)) from None
        except OSError as error:
            raise ClientError(
                f"cannot read the credentials in '{file}': {error.strerror}; make them on a node with "
                f"'ctdbctl api grant NAME', and copy them there, or name the file in {PATH_VARIABLE}"
            ) from None
        return cls.parse(text, str(file))


def credentials_for(
    hosts: Sequence[str], given: str | os.PathLike[str] | Credentials | None
) -> Credentials | None:
    """The credentials to use; None for Unix sockets, which need none."""
    if all(host.startswith("unix:") for host in hosts):
        return None
    return given if isinstance(given, Credentials) else Credentials.read(given)
