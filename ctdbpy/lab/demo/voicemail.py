# SPDX-License-Identifier: GPL-3.0-or-later
"""A voicemail store: which files it has, what is in them, and whether a copy of it is complete.

The content of every file follows from its path, or from its message's writer, so that any program can check
it.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

FOLDERS: Final = ("INBOX", "Old", "greet", "tmp", "unavail")
_RECORDINGS: Final = ("busy.wav", "greet.wav", "unavail.wav")
#: How many messages each mailbox has at the start.
_MESSAGES: Final = {"INBOX": 2, "Old": 1}
_WAV_BYTES: Final = 1600


@dataclass(frozen=True, slots=True)
class Message:
    """A message that a writer has left in a mailbox. `number`: its acknowledged number in the INBOX."""

    mailbox: str
    number: int
    writer: str
    serial: int

    @property
    def text(self) -> bytes:
        return message_text(self.mailbox, self.writer, self.serial)

    @property
    def sound(self) -> bytes:
        return _sound(f"{self.mailbox} {self.writer} {self.serial}")


def mailboxes(number: int) -> list[str]:
    """Return the names of this many mailboxes."""
    return [str(1000 + each) for each in range(number)]


def message_name(number: int) -> str:
    """Return the name of a message's files, without the suffix."""
    return f"msg{number:04d}"


def message_text(mailbox: str, writer: str, serial: int) -> bytes:
    """Return the content of a message's .txt file."""
    return f"[message]\norigmailbox={mailbox}\ncallerid={writer}\nmsg_id={writer}-{serial}\n".encode()


def files(mailbox: str) -> Iterator[tuple[str, bytes]]:
    """Yield the files that a mailbox has at the start: path in the store, and content."""
    for name in _RECORDINGS:
        yield f"{mailbox}/{name}", _sound(f"{mailbox}/{name}")
    for folder, messages in _MESSAGES.items():
        for number in range(messages):
            path = f"{mailbox}/{folder}/{message_name(number)}"
            yield f"{path}.txt", message_text(mailbox, f"{folder}-began", number)
            yield f"{path}.wav", _sound(path)


def folders(mailbox: str) -> list[str]:
    """Return the directories of a mailbox, beginning with its own."""
    return [mailbox, *(f"{mailbox}/{folder}" for folder in FOLDERS)]


def make_tree(root: Path, number: int) -> int:
    """Write a store with this many mailboxes below a directory. Returns how many files it has."""
    count = 0
    for mailbox in mailboxes(number):
        for folder in folders(mailbox):
            (root / folder).mkdir(parents=True, exist_ok=True)
        for path, content in files(mailbox):
            (root / path).write_bytes(content)
            count += 1
    return count


def check_tree(root: Path, number: int) -> list[str]:
    """Return a line for each error in a copy of the store with this many mailboxes."""
    errors: list[str] = []
    for mailbox in mailboxes(number):
        for path, content in files(mailbox):
            try:
                found = (root / path).read_bytes()
            except OSError as error:
                errors.append(f"{path}: {error.strerror}")
                continue
            if found != content:
                errors.append(
                    f"{path}: {len(found)} bytes with checksum {_short_checksum(found)}, "
                    f"not {_short_checksum(content)}"
                )
    return errors


def check_messages(root: Path, acknowledged: Iterable[Message]) -> list[str]:
    """Return a line for each error in the messages that writers have left.

    Every acknowledged message has to be there, complete, under a number of its own. None may be there twice
    or without an acknowledgement, and the numbers of an INBOX must have no gap.
    """
    errors: list[str] = []
    by_mailbox: dict[str, dict[int, Message]] = {}
    for message in acknowledged:
        known = by_mailbox.setdefault(message.mailbox, {})
        other = known.setdefault(message.number, message)
        if other is not message:
            errors.append(
                f"{message.mailbox} {message_name(message.number)}: acknowledged to {other.writer} "
                f"{other.serial} and to {message.writer} {message.serial}"
            )
    for mailbox, messages in by_mailbox.items():
        errors += _check_inbox(root / mailbox / "INBOX", mailbox, messages)
        errors += [f"{path.relative_to(root)}: left behind" for path in (root / mailbox / "tmp").iterdir()]
    return errors


def _check_inbox(inbox: Path, mailbox: str, messages: dict[int, Message]) -> list[str]:
    errors: list[str] = []
    found = {path.name for path in inbox.iterdir()}
    initial_count = _MESSAGES["INBOX"]
    for number in range(initial_count + len(messages)):
        names = {f"{message_name(number)}.txt", f"{message_name(number)}.wav"}
        if missing := names - found:
            errors.append(f"{mailbox}: {', '.join(sorted(missing))} is missing")
            continue
        found -= names
        if number < initial_count:
            continue
        message = messages.get(number)
        if message is None:
            errors.append(f"{mailbox}: {message_name(number)} is nobody's")
            continue
        name = message_name(number)
        if (inbox / f"{name}.txt").read_bytes() != message.text:
            errors.append(f"{mailbox}: {name}.txt is not what {message.writer} {message.serial} has said")
        if (inbox / f"{name}.wav").read_bytes() != message.sound:
            errors.append(f"{mailbox}: {name}.wav is not what {message.writer} {message.serial} has said")
    return errors + [f"{mailbox}: {name} is too much" for name in sorted(found)]


def _sound(seed: str) -> bytes:
    """Return a WAV file of 8 kHz with noise that only this seed gives."""
    noise = hashlib.shake_128(seed.encode()).digest(_WAV_BYTES)
    header = struct.pack("<4sI4s", b"RIFF", 36 + len(noise), b"WAVE")
    pcm_format = struct.pack("<4sIHHIIHH", b"fmt ", 16, 1, 1, 8000, 8000, 1, 8)
    return header + pcm_format + struct.pack("<4sI", b"data", len(noise)) + noise


def _short_checksum(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()[:12]
