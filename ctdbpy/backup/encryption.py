# SPDX-License-Identifier: GPL-3.0-or-later
"""Encrypts the secrets in a backup with GnuPG and a passphrase. GnuPG alone can decrypt them, too:

    gpg --decrypt secrets.tar.gz.gpg | tar xz

The passphrase is the first line of a file. It is given to gpg through a pipe, never as an argument, in the
environment or in another file. No agent is started, and the user's keyring is not used.
"""

from __future__ import annotations

import codecs
import os
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Final

from ctdbpy.config.parsing.files import is_utf_16
from ctdbpy.errors import ClientError
from ctdbpy.programs import kill_program

#: A pipe buffers this much without a reader, so writing the passphrase never blocks.
_KEY_BYTES_MAX: Final = 4096
_CHUNK: Final = 1 << 20
_GPG: Final = (
    *("gpg", "--no-options", "--batch", "--no-tty", "--quiet", "--pinentry-mode", "loopback"),
    "--no-symkey-cache",
)
# Without --s2k-count, gpg would start an agent to measure a suitable value.
_ENCRYPT_OPTIONS: Final = (
    *("--symmetric", "--cipher-algo", "AES256", "--s2k-digest-algo", "SHA512", "--s2k-count", "65011712"),
    *("--compress-algo", "none"),
)


def read_key(path: Path) -> bytes:
    """Read the passphrase from the first line of a file. Raises ClientError."""
    try:
        with path.open("rb") as file:
            line = file.readline(_KEY_BYTES_MAX + 1)
    except OSError as error:
        raise ClientError(f"cannot read the passphrase from '{path}': {error.strerror}") from error
    key = line.rstrip(b"\r\n")
    if not key.strip() or len(line) > _KEY_BYTES_MAX:
        raise ClientError(
            f"cannot use '{path}' as a passphrase: its first line is "
            + ("too long" if key.strip() else "empty")
            + f"; make one with: (umask 077; openssl rand -base64 32 >{path})"
        )
    return key


def encrypt(key: bytes, write: Callable[[IO[bytes]], object], target: IO[bytes]) -> None:
    """Encrypt what `write` writes into an open file. Raises ClientError, OSError."""
    if is_utf_16(key):
        # gpg ends a passphrase at its first NUL byte, so one letter would protect the secrets.
        raise ClientError("cannot use the passphrase: its file is UTF-16; save it as UTF-8")
    with _gpg(key, _ENCRYPT_OPTIONS, stdin=subprocess.PIPE, stdout=target) as (process, last_error):
        assert process.stdin is not None
        try:
            with process.stdin:
                write(process.stdin)
        except BrokenPipeError:
            pass  # gpg has exited; its own error text is used below.
        if process.wait() != 0:
            raise ClientError(f"cannot encrypt the secrets: {last_error()}")


@contextmanager
def decrypt(key: bytes, sealed: IO[bytes]) -> Iterator[IO[bytes]]:
    """The decrypted data. Do not use any of it before the block has finished: only then is it authenticated.

    Raises ClientError for a wrong passphrase or a damaged file, and passes on one that the block raises.
    """
    with _gpg(key, ("--decrypt",), stdin=sealed, stdout=subprocess.PIPE) as (process, last_error):
        assert process.stdout is not None
        block_error: ClientError | None = None
        try:
            yield process.stdout
        except ClientError as error:
            block_error = error
        while process.stdout.read(_CHUNK):
            pass
        if process.wait() != 0:
            raise ClientError(f"cannot decrypt the secrets: {last_error()}; {_passphrase_hint(key)}")
        if block_error is not None:
            raise block_error


def _passphrase_hint(key: bytes) -> str:
    """Why a passphrase may be wrong. Each byte of its line counts, as with `gpg --passphrase-file`."""
    if is_utf_16(key):
        return "the file with the passphrase is UTF-16; save it as UTF-8"
    if key.startswith(codecs.BOM_UTF8):
        return "the file with the passphrase begins with a byte-order mark; save it without one"
    if key != key.strip():
        return "the passphrase begins or ends with a blank; is that right?"
    return "is it the right passphrase?"


@contextmanager
def _gpg(
    key: bytes, options: tuple[str, ...], *, stdin: int | IO[bytes], stdout: int | IO[bytes]
) -> Iterator[tuple[subprocess.Popen[bytes], Callable[[], str]]]:
    reader, writer = os.pipe()
    with (
        tempfile.TemporaryDirectory(prefix="ctdbpy-") as home,
        tempfile.TemporaryFile() as stderr,
        os.fdopen(reader, "rb") as passphrase,
    ):
        with os.fdopen(writer, "wb") as file:
            file.write(key + b"\n")
        argv = [*_GPG, "--homedir", home, "--passphrase-fd", str(reader), *options]
        try:
            process = subprocess.Popen(
                argv, stdin=stdin, stdout=stdout, stderr=stderr, pass_fds=[passphrase.fileno()]
            )
        except FileNotFoundError:
            raise ClientError(
                "cannot use the secrets: there is no program gpg; install the package gpg"
            ) from None

        def last_error() -> str:
            stderr.seek(0)
            lines = stderr.read().decode(errors="replace").splitlines()
            return lines[-1].removeprefix("gpg: ") if lines else f"gpg ended with {process.returncode}"

        try:
            yield process, last_error
        finally:
            kill_program(process)
            for stream in (process.stdin, process.stdout):
                if stream is not None:
                    stream.close()
