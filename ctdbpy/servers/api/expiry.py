# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds the API's logins and certificates that end soon."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

import psutil
from cryptography import x509

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.servers.api.api_database import DATABASE
from ctdbpy.servers.api.records import parse_ca, parse_logins

_NOTICE: Final = timedelta(days=30)


def find_expiring(
    records: Mapping[bytes, bytes], files: Iterable[Path], now: datetime
) -> Iterator[Condition]:
    """records: those of the API's database. files: certificates of the site's own."""
    for login in {
        each.name: each for each in sorted(parse_logins(records), key=lambda e: e.ends_at)
    }.values():
        made, end = map(datetime.fromisoformat, (login.made_at, login.ends_at))
        # A shorter login is meant to end.
        if made < end - _NOTICE <= now < end:
            yield codes.GRANT_EXPIRING(name=login.name, date=end.date())
    certificates = []
    if ca := parse_ca(records):
        fix = f"run 'ctdbctl db wipe {DATABASE}', restart ctdbpy-api on all nodes, and grant all roles again"
        certificates.append(("the API's CA", ca.certificate.encode(), fix))
    if ca := parse_ca(records, for_browsers=True):
        certificates.append(
            ("the browsers' CA", ca.certificate.encode(), "run 'ctdbctl api browser-ca --renew'")
        )
    for file in files:
        with suppress(OSError):
            certificates.append(("the web UI", file.read_bytes(), f"renew '{file}'"))
    for name, text, fix in certificates:
        with suppress(ValueError):  # The API reports a file that it cannot use.
            certificate = x509.load_pem_x509_certificate(text)
            made, end = (_date(certificate, f"not_valid_{each}") for each in ("before", "after"))
            # Programs renew a short certificate when a third of its time is left.
            if end - min(_NOTICE, (end - made) / 6) <= now:
                yield codes.CERTIFICATE_EXPIRING(name=name, date=end.date(), fix=fix)


def site_certificates() -> Iterator[Path]:
    """The certificate with which this host's API was started."""
    for process in psutil.process_iter(["cmdline", "username"]):
        words = [part for word in process.info["cmdline"] or () for part in word.split("=", 1)]
        is_api = any(each.endswith("/ctdbpy-api") for each in words)
        if is_api and process.info["username"] == "root" and "--certificate" in words[:-1]:
            yield Path(words[words.index("--certificate") + 1])


def _date(certificate: x509.Certificate, name: str) -> datetime:
    """Debian 12's cryptography has only the property without a time zone, of which newer releases warn."""
    found: datetime = getattr(certificate, f"{name}_utc", None) or getattr(certificate, name)
    return found.replace(tzinfo=UTC)
