# SPDX-License-Identifier: GPL-3.0-or-later
from collections.abc import Sequence

class CacheMount:
    def __init__(
        self,
        *,
        host: str,
        path: str,
        directory: str,
        port: int,
        mount_port: int,
        limit_bytes: int,
        keep_free_percent: float,
        max_age_s: float,
        fails_when_cut: bool,
        writes_back: bool,
        has_change_stream: bool,
        sends_copies: bool,
    ) -> None:
        """Connect to the export, and open the cache in `directory`. Raises ServiceError."""

    def start(self, mount_point: str, options: str) -> None:
        """Mount at `mount_point`, with these options of FUSE. Raises ServiceError."""

    def fileno(self) -> int:
        """A descriptor that is readable as soon as the file system is unmounted."""

    def stop(self, timeout_s: float) -> bool:
        """Unmount. Waits up to `timeout_s` for unsent writes, and returns whether none is left."""

    def statistics(self) -> dict[str, float]:
        """Counters and gauges by name."""

    def traffic(self, for_s: float) -> list[tuple[str, int, int, int]]:
        """Paths with bytes read, fetched and written since the last call. Counting goes on for `for_s`."""

    def conflicts(self, *, clears: bool) -> list[dict[str, str | int]]:
        """The write-back conflicts: path, reason, copy, at_s."""

    def root_fileid(self) -> int:
        """The inode number of the exported directory, according to the server."""

    def changed(self, fileids: Sequence[int]) -> None:
        """Invalidate the cached state of these files and directories."""

    def confirm(self, age_s: float, *, has_gap: bool) -> None:
        """All changes up to `age_s` ago were passed on. `has_gap`: changes before now may be missing."""

    def items(self, path: str) -> list[tuple[str, bool, int]]:
        """Name, is_directory and size of what a directory holds; a file is one item without a name.

        Paths are relative to the mount point. Raises OSError, as `fetch` and `drop` do.
        """

    def fetch(self, path: str, offset: int, count: int, pin_round: int) -> None:
        """Bring a part of a file to the disk. Unless `pin_round` is 0, the file stays there."""

    def unpin_others(self, pin_round: int) -> None:
        """Allow the eviction of files that were not fetched in this round."""

    def drop(self, path: str) -> None:
        """Forget the content of a file, or the names in a directory."""
