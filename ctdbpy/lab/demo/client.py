# SPDX-License-Identifier: GPL-3.0-or-later
"""The programs of the client host: they copy the store, check it, hold a file open, or leave messages.

    python -m ctdbpy.lab.demo.client copy ADDRESS SOURCE MAILBOXES
    python -m ctdbpy.lab.demo.client verify ADDRESS MAILBOXES
    python -m ctdbpy.lab.demo.client hold ADDRESS FILE
    python -m ctdbpy.lab.demo.client write ADDRESS WRITER MAILBOX...

Each prints lines of JSON, and ends when its work is done. All but `verify` go on until their stdin ends.
"""

from __future__ import annotations

import argparse
import itertools
import json
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from ctdbpy.lab.demo import voicemail
from ctdbpy.lab.demo.share import RetryingShare, ShareError
from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.waiting import readable

SHARE: Final = "voicemail"
_REPORT_INTERVAL_NS: Final = 50_000_000
_BETWEEN_MESSAGES_S: Final = 0.05
#: On a fast machine, the copy would be done before its node loses power.
_BETWEEN_FILES_S: Final = 0.015


class _Reporter:
    """Prints the progress, and the longest time without an answer from the server."""

    def __init__(self, share: RetryingShare) -> None:
        self._share = share
        self._reported_ns = 0

    def report(self, *, force: bool = False, **fields: Any) -> None:
        now_ns = time.monotonic_ns()
        if force or now_ns - self._reported_ns >= _REPORT_INTERVAL_NS:
            line = {"at_ns": now_ns, "longest_us": self._share.longest_us, **fields}
            print(json.dumps(line), flush=True)
            self._reported_ns = now_ns
            self._share.longest_us = 0


def copy(share: RetryingShare, source: Path, number: int) -> None:
    """Copy a store file by file. Each file is read back and compared."""
    reporter = _Reporter(share)
    done = 0
    for mailbox in voicemail.mailboxes(number):
        for folder in voicemail.folders(mailbox):
            share.make_directory(folder)
        for path, _ in voicemail.files(mailbox):
            content = (source / path).read_bytes()
            share.write(path, content)
            if share.read(path) != content:
                raise SystemExit(f"'{path}' is not what was written")
            done += 1
            reporter.report(files=done)
            share.sleep(_BETWEEN_FILES_S)
    # However late its node loses power, the client has to be at work then.
    while not readable([sys.stdin], 0):
        share.read(path)
        reporter.report(files=done)
        share.sleep(_BETWEEN_FILES_S)
    reporter.report(files=done, done=True, force=True)


def verify(share: RetryingShare, number: int) -> None:
    """Read a store back and compare every file."""
    reporter = _Reporter(share)
    done = 0
    errors: list[str] = []
    for mailbox in voicemail.mailboxes(number):
        for path, content in voicemail.files(mailbox):
            try:
                if share.read(path) != content:
                    errors.append(f"{path}: another checksum")
            except ShareError as refusal:
                errors.append(f"{path}: {refusal}")
            done += 1
            reporter.report(files=done)
    reporter.report(files=done, wrong=errors, done=True, force=True)


def write(share: RetryingShare, writer: str, mailboxes: Sequence[str]) -> None:
    """Leave messages under the next free number, while other clients do the same, until stdin ends.

    A number belongs to the client that first fills its .txt file. Renaming a file would not work: smbd checks
    if the new name is free before it renames, and two nodes may check at the same time.
    """
    reporter = _Reporter(share)
    free = dict.fromkeys(mailboxes, 0)
    collisions = 0
    for serial in itertools.count():
        mailbox = mailboxes[serial % len(mailboxes)]
        message = voicemail.Message(mailbox, 0, writer, serial)
        while not share.claim(_path(mailbox, free[mailbox], ".txt"), message.text):
            free[mailbox] += 1
            collisions += 1
        number = free[mailbox]
        share.write(_path(mailbox, number, ".wav"), message.sound)
        reporter.report(message=[mailbox, number, writer, serial], taken=collisions, force=True)
        if readable([sys.stdin], 0):
            break
        share.sleep(_BETWEEN_MESSAGES_S)
    reporter.report(done=True, force=True)


def _path(mailbox: str, number: int, suffix: str) -> str:
    return f"{mailbox}/INBOX/{voicemail.message_name(number)}{suffix}"


def hold(share: RetryingShare, path: str) -> None:
    """Open a file exclusively, and close it when stdin ends."""
    reporter = _Reporter(share)
    try:
        release = share.hold(path)
    except ShareError as refusal:
        reporter.report(refused=str(refusal), status=refusal.status, done=True, force=True)
        return
    reporter.report(held=path, force=True)
    sys.stdin.read()
    release()
    reporter.report(done=True, force=True)


def main() -> None:
    """Run the program that the command line names."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--user", default=USER)
    kinds = parser.add_subparsers(dest="kind", required=True)
    for kind, words in (
        ("copy", ("address", "source", "mailboxes")),
        ("verify", ("address", "mailboxes")),
        ("hold", ("address", "file")),
        ("write", ("address", "writer")),
    ):
        subparser = kinds.add_parser(kind)
        for word in words:
            subparser.add_argument(word)
        if kind == "write":
            subparser.add_argument("mailbox", nargs="+")
    args = parser.parse_args()
    share = RetryingShare(args.address, SHARE, args.user, PASSWORD)
    if args.kind == "copy":
        copy(share, Path(args.source), int(args.mailboxes))
    elif args.kind == "verify":
        verify(share, int(args.mailboxes))
    elif args.kind == "hold":
        hold(share, args.file)
    else:
        write(share, args.writer, args.mailbox)


if __name__ == "__main__":
    main()
