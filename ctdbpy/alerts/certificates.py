# SPDX-License-Identifier: GPL-3.0-or-later
"""The check of a receiver's certificate. It changes the standard library, so only the delivery may use it."""

from __future__ import annotations

import smtplib
import ssl
from functools import partialmethod


def verify_mail_servers() -> None:
    """Make smtplib check a server's certificate and name against this host's CAs.

    smtplib checks neither without a context, and the Apprise of Debian 12 and 13 passes none.
    """
    context = ssl.create_default_context()
    for kind, method in ((smtplib.SMTP, "starttls"), (smtplib.SMTP_SSL, "__init__")):
        setattr(kind, method, partialmethod(getattr(kind, method), context=context))


def record_rejections() -> list[str]:
    """Returns a list that gets the reason for each rejected certificate. Apprise only logs a failure."""
    reasons = []

    class RecordingSocket(ssl.SSLSocket):
        def do_handshake(self, block: bool = False) -> None:
            try:
                super().do_handshake(block)
            except ssl.SSLCertVerificationError as error:
                reasons.append(error.verify_message.rstrip("."))
                raise

    ssl.SSLContext.sslsocket_class = RecordingSocket
    return reasons
