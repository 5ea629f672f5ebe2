# SPDX-License-Identifier: GPL-3.0-or-later
"""Single-use links that log a browser in to the web UI.

`ctdbctl page` creates a file for the link's token in a directory that only root can write. The web server
removes the file when the link is used. So only root on this node can create links.
"""

from __future__ import annotations

import hashlib
import json
import os
import secrets
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.errors import ClientError
from ctdbpy.servers.api.api_server import PAGE_SOCKET as PAGE_SOCKET  # Promised under this name.

#: A link has to be used within this time.
LINK_LIFETIME_S: Final = 600.0
#: The directory of token files, beside the daemon's socket.
_DIRECTORY: Final = "page.links"


def check_name(name: str) -> None:
    """Raise ClientError unless a login can have this name."""
    if not name.strip() or not name.isprintable() or "/" in name or len(name) > 64:
        raise ClientError(f"cannot grant a role to {name!r}: use up to 64 printable characters, without '/'")


def make_link(run: Path, name: str, role: str) -> str:
    """Make a link, and return its token. Raises ClientError.

    run: The directory of the daemon's socket. role: view, operate or administer.
    """
    check_name(name)
    token = secrets.token_urlsafe(32)
    directory = run / _DIRECTORY
    try:
        directory.mkdir(mode=0o700, exist_ok=True)
        for old in directory.iterdir():
            if _age_s(old) > LINK_LIFETIME_S:
                old.unlink(missing_ok=True)
        descriptor = os.open(_token_path(directory, token), os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with os.fdopen(descriptor, "w", encoding="utf-8") as token_file:
            json.dump({"name": name, "role": role}, token_file)
    except OSError as error:
        raise ClientError(
            f"cannot make a link to the web UI: '{error.filename}': {error.strerror}; are you root?"
        ) from error
    return token


def redeem_link(run: Path, token: str) -> tuple[str, str] | None:
    """Redeem a link, and return its name and role. None if it is unknown, used or expired."""
    token_file = _token_path(run / _DIRECTORY, token)
    try:
        age_s, user = _age_s(token_file), json.loads(token_file.read_text(encoding="utf-8"))
        # If two browsers use the link at once, only one of them can remove the file.
        token_file.unlink()
    except (OSError, ValueError):
        return None
    return (user["name"], user["role"]) if age_s <= LINK_LIFETIME_S else None


def _token_path(directory: Path, token: str) -> Path:
    return directory / hashlib.sha256(token.encode("utf-8", "replace")).hexdigest()


def _age_s(token_file: Path) -> float:
    with suppress(FileNotFoundError):
        return time.time() - token_file.stat().st_mtime
    return 0.0
