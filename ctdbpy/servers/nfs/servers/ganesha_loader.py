# SPDX-License-Identifier: GPL-3.0-or-later
"""Has a running NFS-Ganesha load exports one by one, at a cost that does not depend on the other exports.

For each AddExport and UpdateExport, the server parses the whole file that the call names. Before release 6.1
that time grows with the square of the file's size. So each call gets a file with only its own export. One
call for all exports would be as fast, but it stops at the first error, and holds up the server's only thread
for D-Bus, which also begins grace periods.

Source: nfs-ganesha's gsh_export_addexport in src/support/export_mgr.c, and save_token in
src/config_parsing/analyse.c.
"""

from __future__ import annotations

import tempfile
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cached_property
from pathlib import Path

from ctdbpy.servers.nfs.servers.ganesha_configuration import GaneshaConfiguration
from ctdbpy.servers.nfs.servers.ganesha_dbus import GaneshaBus
from ctdbpy.servers.nfs.servers.ganesha_syntax import export_id, parse


class ExportLoader:
    """Loads the exports of one file, and of the files that it includes."""

    def __init__(self, bus: GaneshaBus, file: Path) -> None:
        self._bus = bus
        self._file = file

    def load(self, number: int, *, is_new: bool) -> None:
        """Add or update the export with this id. Raises ServiceError, or CallRefused for a refusal."""
        with ExitStack() as stack:
            file = self._file
            # On a disk that is full or read-only, the whole file does the same, only more slowly.
            with suppress(OSError):
                if text := self._texts.get(number):
                    file = stack.enter_context(self._excerpt(text))
            self._bus.load_export(file, number, is_new=is_new)

    @cached_property
    def _texts(self) -> dict[int | None, str]:
        """By id, the blocks EXPORT. One that is not UTF-8 is left out, because reading has changed it."""
        text = GaneshaConfiguration(self._file).text
        found: dict[int | None, str] = defaultdict(str)
        for block in parse(text).named("export"):
            found[export_id(block)] += f"{text[block.start : block.end]}\n"
        return {number: each for number, each in found.items() if "\N{REPLACEMENT CHARACTER}" not in each}

    @contextmanager
    def _excerpt(self, text: str) -> Iterator[Path]:
        """A temporary file with this text. It lies beside the whole file, where the server may read."""
        with tempfile.NamedTemporaryFile(prefix=".ctdbpy-export.", dir=self._file.parent) as temporary:
            path = Path(temporary.name)
            path.write_text(text, encoding="utf-8")
            yield path
