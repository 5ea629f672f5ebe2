# SPDX-License-Identifier: GPL-3.0-or-later
"""Debian's Chromium without a window, controlled by its DevTools protocol. It reaches no other site."""

from __future__ import annotations

import asyncio
import base64
import itertools
import os
import shutil
import subprocess
import tempfile
from collections.abc import Coroutine, Sequence
from pathlib import Path
from typing import Any, Self, TypeVar

import aiohttp

from ctdbpy.client.tasks import spawn
from ctdbpy.lab import wait_until

LIMIT_S = 20.0
_START_LIMIT_S = 90.0
T = TypeVar("T")
CONTROL, SHIFT = 2, 8
#: The code of each key, and the text that it types.
_KEYS = {
    "Backspace": (8, ""),
    "Tab": (9, ""),
    "Enter": (13, "\r"),
    "Escape": (27, ""),
    " ": (32, " "),
    "Home": (36, ""),
    "ArrowDown": (40, ""),
    "a": (65, ""),
}

#: The first group stops what Chromium sends by itself.
_OPTIONS = (
    *("--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-quic"),
    *("--headless", "--disable-gpu", "--no-first-run", "--hide-scrollbars", "--disable-dev-shm-usage"),
    "--remote-debugging-port=0",
)


class Browser:
    """One tab. `log` has what the page wrote to its console, and errors such as breaches of its policy.

    No name is looked up, and only this host and the `addresses` are reached.
    trusts: a CA in PEM, which it imports. Otherwise it has the certificates of this user.
    """

    def __init__(
        self, width: int = 1280, height: int = 900, *, addresses: Sequence[str] = (), trusts: str = ""
    ) -> None:
        self._hosts = ["localhost", "127.0.0.1", *addresses]
        self._ca = trusts
        self.log: list[str] = []
        self._size = width, height
        self._loop = asyncio.new_event_loop()
        self._folder = tempfile.TemporaryDirectory(prefix="ctdbpy-browser-", ignore_cleanup_errors=True)
        self._serial = itertools.count(1)
        self._answers: dict[int, asyncio.Future[dict[str, Any]]] = {}
        self._http: aiohttp.ClientSession | None = None

    def __enter__(self) -> Self:
        program = shutil.which("chromium")
        assert program is not None, "chromium is missing: ./dev setup installs it"
        # The browser's own sandbox refuses to work for root.
        root = ["--no-sandbox"] if os.geteuid() == 0 else []
        rules = ", ".join(["--host-resolver-rules=MAP * ~NOTFOUND", *(f"EXCLUDE {e}" for e in self._hosts)])
        argv = [program, *_OPTIONS, rules, *root, f"--user-data-dir={self._folder.name}", "about:blank"]
        environ = {**os.environ, "HOME": self._home_with_ca()} if self._ca else None
        self._process = subprocess.Popen(
            argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, env=environ
        )
        try:
            ports = Path(self._folder.name, "DevToolsActivePort")
            wait_until(
                "the browser listens",
                lambda: ports.exists() and "\n" in ports.read_text(),
                timeout_s=_START_LIMIT_S,
            )
            self._run(self._open(ports.read_text().splitlines()[0]), _START_LIMIT_S)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_error: object) -> None:
        if self._http is not None:
            self._run(self._http.close())
        self._process.kill()
        self._process.wait()
        self._loop.run_until_complete(self._loop.shutdown_asyncgens())
        self._loop.close()
        self._folder.cleanup()

    def _home_with_ca(self) -> str:
        store = Path(self._folder.name, "home/.pki/nssdb")
        store.mkdir(parents=True)
        certutil = ["certutil", "-d", f"sql:{store}"]
        subprocess.run([*certutil, "-N", "--empty-password"], check=True)
        subprocess.run([*certutil, "-A", "-a", "-n", "nas", "-t", "C,,"], input=self._ca.encode(), check=True)
        return str(store.parents[1])

    # -- what a person does ------------------------------------------------------------------------------

    def go(self, url: str) -> None:
        """Open an address."""
        self.call("Page.navigate", url=url)

    def wait(self, condition: str, *, timeout_s: float = LIMIT_S) -> Any:
        """Wait until this expression of JavaScript is true, and return its value."""
        script = (
            "new Promise((done) => { const look = () => { let found; try { found = "
            f"({condition}); }} catch {{}} if (found) done(found); else setTimeout(look, 10); }}; look(); }})"
        )
        return self.value(script, timeout_s=timeout_s)

    def value(self, expression: str, *, timeout_s: float = LIMIT_S) -> Any:
        """The value of an expression."""
        answer = self.call(
            "Runtime.evaluate",
            timeout_s=timeout_s,
            expression=expression,
            awaitPromise=True,
            returnByValue=True,
        )
        assert "exceptionDetails" not in answer, answer["exceptionDetails"]
        return answer["result"].get("value")

    def click(self, selector: str) -> None:
        """Click with the mouse on the first element that fits, once it is there."""
        x, y = self.wait(
            f"(() => {{ const found = document.querySelector({selector!r}); "
            "found.scrollIntoView({block: 'center'}); const box = found.getBoundingClientRect(); "
            "return box.width && [box.x + box.width / 2, box.y + box.height / 2]; })()"
        )
        for kind in ("mousePressed", "mouseReleased"):
            self.call("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=1)

    def press(self, key: str, modifiers: int = 0) -> None:
        """Press one of `_KEYS`, perhaps with SHIFT or CONTROL."""
        code, text = _KEYS[key]
        for kind, given in (("keyDown", text), ("keyUp", "")):
            self.call(
                "Input.dispatchKeyEvent",
                type=kind,
                key=key,
                windowsVirtualKeyCode=code,
                text=given,
                modifiers=modifiers,
            )

    def type(self, text: str) -> None:
        """Replace the text of the field that has the focus."""
        self.press("a", CONTROL)
        self.press("Backspace")
        self.call("Input.insertText", text=text)

    def resize(self, width: int, height: int, *, dark: bool = False, scale: float = 1) -> None:
        """Look at the page on another screen."""
        self.call(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=scale,
            mobile=width < 600,
        )
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        self.call("Emulation.setEmulatedMedia", features=[scheme])

    def picture(self, path: Path, *, whole: bool = False) -> None:
        """Write what is on the screen, or the whole page, to a PNG file."""
        answer = self.call("Page.captureScreenshot", format="png", captureBeyondViewport=whole)
        path.write_bytes(base64.b64decode(answer["data"]))

    # -- the protocol --------------------------------------------------------------------------------------

    def call(self, method: str, *, timeout_s: float = LIMIT_S, **facts: Any) -> dict[str, Any]:
        """Call a method of the DevTools protocol."""
        return self._run(self._call(method, facts), timeout_s)

    def _run(self, coro: Coroutine[Any, Any, T], timeout_s: float = LIMIT_S) -> T:
        return self._loop.run_until_complete(asyncio.wait_for(coro, timeout_s))

    async def _open(self, port: str) -> None:
        self._http = aiohttp.ClientSession()
        async with self._http.get(f"http://127.0.0.1:{port}/json/list") as answer:
            url = next(each["webSocketDebuggerUrl"] for each in await answer.json() if each["type"] == "page")
        self._socket = await self._http.ws_connect(url, max_msg_size=0)
        spawn("answers of the browser", self._read(), lambda _task: None)
        for method in ("Page.enable", "Runtime.enable", "Log.enable"):
            await self._call(method, {})
        width, height = self._size
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        await self._call("Emulation.setDeviceMetricsOverride", size)

    async def _call(self, method: str, facts: dict[str, Any]) -> dict[str, Any]:
        number = next(self._serial)
        answer = self._answers[number] = asyncio.get_running_loop().create_future()
        await self._socket.send_json({"id": number, "method": method, "params": facts})
        found = await answer
        assert "error" not in found, found["error"]
        result: dict[str, Any] = found["result"]
        return result

    async def _read(self) -> None:
        async for message in self._socket:
            told = message.json()
            if "id" in told:
                answer = self._answers.pop(told["id"])
                if not answer.done():  # its caller has not given up
                    answer.set_result(told)
            elif told["method"] == "Log.entryAdded":
                self.log.append(told["params"]["entry"]["text"])
            elif told["method"] == "Runtime.exceptionThrown":
                self.log.append(str(told["params"]["exceptionDetails"]))
            elif told["method"] == "Runtime.consoleAPICalled":
                self.log.append(str([each.get("value") for each in told["params"]["args"]]))
