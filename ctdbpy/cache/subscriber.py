# SPDX-License-Identifier: GPL-3.0-or-later
"""Passes the cluster's stream of changes on to a mount. Source: docs/changes.md."""

from __future__ import annotations

import threading
import time
from collections.abc import Sequence
from typing import Final

from ctdbpy.admin.remote.watch import Follower
from ctdbpy.cache.engine import CacheMount
from ctdbpy.errors import ClientError, ServiceError

_JOIN_TIMEOUT_S: Final = 5.0


class ChangeSubscriber:
    """A thread that follows the stream. Raises ServiceError if the credentials cannot be read."""

    def __init__(self, hosts: Sequence[str], path: str, credentials: str | None) -> None:
        try:
            self._follower = Follower(hosts, path, credentials=credentials)
        except ClientError as error:
            raise ServiceError(str(error)) from None
        self._path = path
        self._thread: threading.Thread | None = None
        #: Why the mount cannot rely on the stream. Empty if it can.
        self.error = "the API has not answered yet"
        self.has_answer = threading.Event()

    def start(self, mount: CacheMount) -> None:
        """Start following the stream."""
        self._thread = threading.Thread(target=self._follow, args=(mount,), name="hearing", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop the thread."""
        self._follower.close()
        if self._thread:
            self._thread.join(_JOIN_TIMEOUT_S)

    def _follow(self, mount: CacheMount) -> None:
        for notice in self._follower:
            mount.changed(notice.inodes)
            if not notice.is_complete:
                self.error = notice.reason
            elif notice.root != mount.root_fileid():
                self.error = f"'{self._path}' on the nodes is not the mounted directory; see --api-path"
            else:
                age_s = max(0.0, time.monotonic() - notice.as_of_s)
                mount.confirm(age_s, has_gap=notice.has_gap or bool(self.error))
                self.error = ""
            self.has_answer.set()
