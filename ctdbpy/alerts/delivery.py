# SPDX-License-Identifier: GPL-3.0-or-later
"""Sends one message with Apprise, in a process of its own.

That process can be killed if a receiver hangs. It gets the URL on its standard input, and gives up root
before it uses it, because some of Apprise's URLs name files to read.
"""

from __future__ import annotations

import io
import json
import os
import re
import sys
from importlib.util import find_spec
from typing import Final, Literal, TypedDict
from urllib.parse import unquote

from ctdbpy.errors import ServiceError
from ctdbpy.runtime import commands

TIMEOUT_S: Final = 40
#: Apprise's own 4 s would take a slow receiver for a failed one, which then gets the message again and again.
_ANSWER_TIMEOUT_S: Final = 30
_NOBODY: Final = 65534
_REASON_MAX: Final = 300
_MAIL_WITH_TLS: Final = re.compile(r"mailto://.*[?&;]mode=(ssl|starttls)\b", re.IGNORECASE)


class Message(TypedDict):
    """The arguments of Apprise's `notify`."""

    title: str
    body: str
    notify_type: Literal["info", "success", "warning", "failure"]


def send(url: str, message: Message | None) -> None:
    """Without a message, only check the URL. Raises ServiceError, whose text has no part of the URL."""
    if not find_spec("apprise"):
        raise ServiceError("install the package apprise")
    result = commands.run(
        [sys.executable, "-P", "-m", "ctdbpy.services.alerts.delivery"],
        timeout_s=TIMEOUT_S,
        check=False,
        input=json.dumps([url, message]),
        title="the delivery",
    )
    if result.status:
        raise ServiceError(result.output.strip() or f"the delivery has ended with status {result.status}")


def mask(text: str, url: str) -> str:
    """The text without the words that the URL has after its scheme, except the names of parameters."""
    rest = re.sub(r"[?&]\w+=", " ", url.partition("://")[2])
    words = set(re.findall(r"\w+", f"{rest} {unquote(rest)}".lower()))
    return re.sub(r"\w+", lambda found: "*" if found[0].lower() in words else found[0], text)


def _deliver(url: str, message: Message | None) -> str:
    """Returns why it has failed, or ""."""
    import concurrent.futures.thread  # noqa: F401 (Apprise 1.2 loads it late, when only root may be able to)
    import logging

    import apprise

    from ctdbpy.alerts import certificates

    receivers, log = apprise.Apprise(asset=apprise.AppriseAsset(app_id="ctdbpy")), io.StringIO()
    # This loads the plug-in. Perhaps only root can read its file.
    apprise.Apprise.instantiate(f"{url.partition('://')[0]}://")
    if os.geteuid() == 0:
        os.setgroups([])
        os.setgid(_NOBODY)
        os.setuid(_NOBODY)
    if not receivers.add([url]):
        return "Apprise cannot use this URL; mail is mailtos://..., and a plain webhook jsons://HOST/PATH"
    receiver = receivers[0]
    if _MAIL_WITH_TLS.match(url):
        receiver.secure = True  # Apprise 1.2 would ignore the mode, and send the password in clear text.
    if not re.search(r"[?&;]rto=", url):
        receiver.socket_read_timeout = _ANSWER_TIMEOUT_S
    if receiver.verify_certificate:
        certificates.verify_mail_servers()
    rejections = certificates.record_rejections()
    logging.basicConfig(stream=log, format="%(message)s", level=logging.WARNING)
    # With TEXT, Apprise escapes the body for a receiver that takes HTML.
    if message is None or receivers.notify(**message, body_format=apprise.NotifyFormat.TEXT):
        return ""
    if rejections:
        return (
            f"cannot trust the server's certificate: {mask(rejections[0], url)}; "
            "use the name that it is made for, install its CA on all nodes, "
            "or turn the check off with 'verify=no' in the URL"
        )
    return mask(log.getvalue().partition("\n")[0], url)[:_REASON_MAX] or "the receiver has not accepted it"


def main() -> int:
    """Deliver the message on stdin, and print why that has failed. Returns the exit status."""
    reason = _deliver(*json.load(sys.stdin))
    print(reason)
    return 1 if reason else 0
