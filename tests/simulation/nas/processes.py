# SPDX-License-Identifier: GPL-3.0-or-later
"""Processes on virtual time. Each is a thread, but only one runs at a time, so a seed decides the order.

The reconciler is ordinary blocking code. It gives way, or dies, only at a *step*: a call of a model.
"""

from __future__ import annotations

import heapq
import itertools
import threading


class Killed(BaseException):
    """Unwinds a killed process. Each further step raises it again, so its cleanup has no effect."""


class Process:
    """Runs `main` on a node, and then tells `on_exit` the result: None if it was killed."""

    def __init__(self, clock, node, main, on_exit):
        self.node = node
        self.is_killed = False
        self._clock = clock
        self._on_exit = on_exit
        self._result = self._error = None
        self._has_ended = False
        self._may_run = threading.Semaphore(0)
        self._has_paused = threading.Semaphore(0)
        self._thread = threading.Thread(target=self._run, args=[main], daemon=True)
        self._thread.start()

    def resume(self):
        """Let it run until it sleeps or ends."""
        self._clock.current = self
        self._may_run.release()
        self._has_paused.acquire()
        self._clock.current = None
        if self._has_ended:
            self._thread.join()
            self._clock.processes.remove(self)
            if self._error:
                raise self._error
            self._on_exit(self._result)

    def sleep(self, duration_s):
        self.require_alive()
        self._clock.after(duration_s, self.resume)
        self._has_paused.release()
        self._may_run.acquire()
        self.require_alive()

    def require_alive(self):
        if self.is_killed:
            raise Killed

    def abandon(self):
        """End its thread, at the end of a simulation."""
        self.is_killed = True
        self._on_exit = lambda _result: None
        self.resume()

    def _run(self, main):
        self._may_run.acquire()
        try:
            self.require_alive()
            self._result = main()
        except Killed:
            pass
        except Exception as error:
            self._error = error
        self._has_ended = True
        self._has_paused.release()


class Clock:
    """The virtual time, with all that waits for it."""

    def __init__(self):
        self.now_s = 0.0
        self.current = None
        self.processes = []
        self._timers = []
        self._order = itertools.count()

    def after(self, delay_s, callback):
        heapq.heappush(self._timers, (self.now_s + delay_s, next(self._order), callback))

    def spawn(self, node, main, on_exit=lambda _result: None):
        process = Process(self, node, main, on_exit)
        self.processes.append(process)
        self.after(0, process.resume)
        return process

    def advance(self):
        """Go to the next timer."""
        self.now_s, _, callback = heapq.heappop(self._timers)
        callback()

    def close(self):
        for process in list(self.processes):
            process.abandon()
