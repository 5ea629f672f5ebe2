# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps the daemon's cluster keys in sync with the key file, which can change at any time.

If a changed file is not usable, the daemon keeps its current keys. Secrets never appear in the log or in
replies to clients.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.config.key_file import MODE, read_keys
from ctdbpy.core import effects, inputs
from ctdbpy.daemon.loop.tasks import Spawn
from ctdbpy.errors import ConfigError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.host.files.inotify import Inotify
from ctdbpy.host.logging.lines import NOTICE
from ctdbpy.wire.cluster_keys import ClusterKey, keys_text, order, parse_keys

log = logging.getLogger("ctdbpy.daemon")

#: The file's directory may not exist yet. Poll for it at this interval.
POLL_INTERVAL_S: Final = 30.0
#: Wait after a change: a new file may not have its content, owner and mode yet.
DEBOUNCE_S: Final = 0.2
_RESTORE: Final = "'ctdbctl config restore-files' there writes them back"


@dataclass(eq=False, repr=False)
class KeyFile:
    """Reads, watches and replaces the key file.

    on_keys: Called with the keys whenever they change. step: Gives the core an input.
    is_secure: True if the links with a node are secure in both directions, so that it may get the keys.
    """

    path: Path
    on_keys: Callable[[tuple[ClusterKey, ...]], None]
    step: Callable[[inputs.Input], None]
    is_secure: Callable[[int], bool]
    spawn: Spawn

    def __post_init__(self) -> None:
        self._keys: tuple[ClusterKey, ...] = ()
        self._error = ""
        self._lock = asyncio.Lock()
        self._inotify: Inotify | None = None
        self._poll_timer: asyncio.TimerHandle | None = None
        self._debounce_timer: asyncio.TimerHandle | None = None

    async def load(self) -> None:
        """Read the file for the first time, and watch it from now on."""
        self._watch()
        self._apply(*await asyncio.to_thread(self._read))

    def stop(self) -> None:
        """Stop watching."""
        for timer in (self._poll_timer, self._debounce_timer):
            if timer is not None:
                timer.cancel()
        if self._inotify is not None:
            asyncio.get_running_loop().remove_reader(self._inotify.fileno())
            self._inotify.close()
            self._inotify = None

    def export(self, effect: effects.ExportKeys) -> None:
        """Hand the keys to the core for another node, but only if the link to that node uses TLS."""
        if not self.is_secure(effect.pnn):
            answer = inputs.KeysExported(
                effect.request_id, error="the link is not secure, so they do not go over it"
            )
        elif not self._keys:
            answer = inputs.KeysExported(effect.request_id, error="it has none")
        else:
            answer = inputs.KeysExported(effect.request_id, keys_text(self._keys).encode())
        self.step(answer)

    def change(self, effect: effects.ChangeKeys) -> None:
        """Replace the file."""
        self.spawn(f"change cluster keys {effect.change_id}", self._change(effect))

    async def restore(self) -> bool:
        """Write the keys in use back if the file is not usable. Returns whether it did. Raises OSError."""
        async with self._lock:
            self._apply(*await asyncio.to_thread(self._read))
            is_damaged = bool(self._keys and self._error)
            if is_damaged:
                await asyncio.to_thread(self._write, self._keys)
                self._apply(self._keys, "")
                self._watch()  # The directory may be new.
        self.notify_core()
        return is_damaged

    # -- reading ------------------------------------------------------------------------------------

    def _watch(self) -> None:
        """Watch the directory: editors and `mv` replace the file."""
        loop = asyncio.get_running_loop()
        try:
            if self._inotify is None:
                self._inotify = Inotify()
                loop.add_reader(self._inotify.fileno(), self._on_change)
            if self._inotify.watch(self.path.parent, contents=True):
                return
        except OSError as error:
            if self._poll_timer is None:
                log.warning(
                    "cannot watch '%s': %s; reading it every %g s",
                    self.path,
                    error.strerror,
                    POLL_INTERVAL_S,
                )
        self._poll_timer = loop.call_later(POLL_INTERVAL_S, self._poll)

    def _poll(self) -> None:
        self._watch()
        self._on_change()

    def _on_change(self) -> None:
        if self._inotify is not None:
            self._inotify.clear()
        if self._debounce_timer is None:
            self._debounce_timer = asyncio.get_running_loop().call_later(DEBOUNCE_S, self._start_reload)

    def _start_reload(self) -> None:
        self._debounce_timer = None
        self.spawn("read cluster keys", self._reload())

    async def _reload(self) -> None:
        async with self._lock:
            before = (self._keys, self._error)
            self._apply(*await asyncio.to_thread(self._read))
        if (self._keys, self._error) != before:
            self.notify_core()

    def _read(self) -> tuple[tuple[ClusterKey, ...], str]:
        """Return the keys to use, and what is wrong with the file."""
        try:
            keys = read_keys(self.path)
        except ConfigError as error:
            if not self._keys:
                return (), str(error)
            return self._keys, f"{error}; this node still has its keys in memory, and {_RESTORE}"
        if self._keys and not keys:
            return self._keys, f"'{self.path}' is gone, and its keys are used until ctdbpyd ends; {_RESTORE}"
        return keys, ""

    def _apply(self, keys: tuple[ClusterKey, ...], error: str) -> None:
        if error and error != self._error:
            log.error("%s%s", error, "" if keys else "; this node has no cluster key")
        self._error = error
        if keys != self._keys:
            self._keys = keys
            others = ", ".join(key.id for key in keys[1:])
            more = f"; accepted, too: {others}" if others else ""
            log.log(NOTICE, "cluster key %s is in use%s", keys[0].id, more)
            self.on_keys(keys)

    def notify_core(self) -> None:
        """Report the keys to the core. After `load`, call this once the core has started."""
        self.step(inputs.KeysRead(tuple(key.id for key in self._keys), self._error))

    # -- writing ------------------------------------------------------------------------------------

    async def _change(self, effect: effects.ChangeKeys) -> None:
        async with self._lock:
            # An administrator may have changed the file in the last moment. That must not be lost.
            self._apply(*await asyncio.to_thread(self._read))
            try:
                keys = self._select_keys(effect)
                await asyncio.to_thread(self._write, keys)
                error = ""
            except ConfigError as reason:
                error = str(reason)
            except OSError as reason:
                error = f"cannot write '{self.path}': {reason.strerror}"
            else:
                self._apply(keys, "")
        self.notify_core()
        self.step(inputs.KeysChanged(effect.change_id, error))

    def _write(self, keys: tuple[ClusterKey, ...]) -> None:
        replace_file(Path(os.path.realpath(self.path)), keys_text(keys).encode(), MODE)

    def _select_keys(self, effect: effects.ChangeKeys) -> tuple[ClusterKey, ...]:
        """Return the requested keys. Raises ConfigError."""
        known = {key.id: key for key in self._keys}
        if effect.text:
            received = parse_keys(effect.text.decode(errors="replace"), "the keys of another node")
            known = {key.id: key for key in received} | known
        if order([key.id for key in self._keys]) >= order(effect.ids) or not known.keys() >= set(effect.ids):
            raise ConfigError("the cluster keys have changed meanwhile")
        return tuple(known[each] for each in effect.ids)
