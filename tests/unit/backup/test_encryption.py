# SPDX-License-Identifier: GPL-3.0-or-later
"""Secrets are opened only with their passphrase, also by GnuPG without this program."""

from __future__ import annotations

import subprocess
from pathlib import Path
from threading import get_native_id
from typing import IO

import pytest

from ctdbpy.backup.encryption import decrypt, encrypt, read_key
from ctdbpy.errors import ClientError

pytestmark = pytest.mark.release

TEXT = b"the machine's password" * 10_000


def sealed_file(path: Path) -> Path:
    with path.open("wb") as file:
        encrypt(b"hush hush", lambda target: target.write(TEXT), file)
    return path


def read_with(key: bytes, path: Path) -> bytes:
    with path.open("rb") as file, decrypt(key, file) as plain:
        return plain.read()


def test_sealed_data_is_opened_only_with_its_passphrase(tmp_path: Path) -> None:
    path = sealed_file(tmp_path / "sealed")
    assert TEXT[:20] not in path.read_bytes()
    assert read_with(b"hush hush", path) == TEXT
    with pytest.raises(ClientError, match="is it the right passphrase"):
        read_with(b"hush", path)


def test_the_passphrase_is_in_no_process_list(tmp_path: Path) -> None:
    seen: list[bytes] = []
    children = Path("/proc/self/task", str(get_native_id()), "children")
    earlier = set(children.read_text().split())

    def write(target: IO[bytes]) -> None:
        target.write(TEXT)
        target.flush()
        new = set(children.read_text().split()) - earlier
        seen.extend(Path("/proc", pid, name).read_bytes() for pid in new for name in ("cmdline", "environ"))

    with (tmp_path / "sealed").open("wb") as file:
        encrypt(b"hush hush", write, file)
    assert any(text.startswith(b"gpg\0") for text in seen)
    assert not any(b"hush" in text for text in seen)


def test_changed_or_shortened_data_is_refused(tmp_path: Path) -> None:
    whole = sealed_file(tmp_path / "sealed").read_bytes()
    for data in (whole[:-1000], whole[:5000] + bytes([whole[5000] ^ 1]) + whole[5001:], b""):
        (tmp_path / "sealed").write_bytes(data)
        with pytest.raises(ClientError, match="cannot decrypt the secrets"):
            read_with(b"hush hush", tmp_path / "sealed")


def test_gpg_opens_it_with_the_file_of_the_passphrase(tmp_path: Path) -> None:
    path, key = sealed_file(tmp_path / "sealed"), tmp_path / "key"
    key.write_text("hush hush\n")
    home = tmp_path / "home"
    home.mkdir(mode=0o700)
    argv = ["gpg", "--homedir", str(home), "--batch", "--pinentry-mode", "loopback", "--no-symkey-cache"]
    argv += ["--passphrase-file", str(key), "--decrypt", str(path)]
    done = subprocess.run(argv, capture_output=True, check=True)
    assert done.stdout == TEXT


def test_a_passphrase_is_the_first_line_of_its_file(tmp_path: Path) -> None:
    key = tmp_path / "key"
    key.write_bytes(b"two words\r\nand a remark\n")
    assert read_key(key) == b"two words"
    for content in (b"", b"\nsecond\n", b"x" * 5000):
        key.write_bytes(content)
        with pytest.raises(ClientError, match="its first line is"):
            read_key(key)
    with pytest.raises(ClientError, match="No such file"):
        read_key(tmp_path / "none")


def test_a_passphrase_that_windows_has_saved_is_refused_with_the_cause(tmp_path: Path) -> None:
    with (tmp_path / "weak").open("wb") as file, pytest.raises(ClientError, match="UTF-16"):
        encrypt("hush hush".encode("utf-16"), lambda target: target.write(TEXT), file)
    with pytest.raises(ClientError, match="byte-order mark"):
        read_with("hush hush".encode("utf-8-sig"), sealed_file(tmp_path / "sealed"))
