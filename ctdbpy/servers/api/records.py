# SPDX-License-Identifier: GPL-3.0-or-later
"""The records of the API's database: the logins, the CAs, and the certificate for browsers."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from ctdbpy.servers.api.api_database import LOGIN_PREFIX

CA_KEY: Final = b"authority"
BROWSER_CA_KEY: Final = b"browser-ca"
SHARED_CERTIFICATE_KEY: Final = b"browser-certificate"


@dataclass(frozen=True, slots=True)
class Login:
    """A role for the holder of a certificate or token.

    mark: The serial number of the certificate, or the hash of the token.
    """

    name: str
    role: str
    kind: str
    mark: str
    made_at: str
    ends_at: str

    @property
    def is_over(self) -> bool:
        return datetime.fromisoformat(self.ends_at) <= datetime.now(UTC)


@dataclass(frozen=True, slots=True)
class CertificateAuthority:
    """The CA certificate and its private key, both in PEM."""

    certificate: str
    key: str


@dataclass(frozen=True, slots=True)
class SharedCertificate:
    """The certificate that all nodes show to browsers, with its key and its CA's certificate, all in PEM.

    A user who has not imported the CA accepts one certificate. Another one would fail after a failover.
    """

    certificate: str
    key: str
    issuer: str
    hosts: tuple[str, ...]
    ends_at: str

    def is_usable(self, ca: CertificateAuthority, hosts: Sequence[str], until: datetime) -> bool:
        """Whether it can stand in for a new certificate of this CA for these hosts."""
        is_valid = self.issuer == ca.certificate and until < datetime.fromisoformat(self.ends_at)
        return is_valid and set(hosts) <= set(self.hosts)


def parse_logins(records: Mapping[bytes, bytes]) -> tuple[Login, ...]:
    """The logins among the database's records, sorted by name."""
    found = (Login(**json.loads(value)) for key, value in records.items() if key.startswith(LOGIN_PREFIX))
    return tuple(sorted(found, key=lambda each: each.name))


def parse_ca(records: Mapping[bytes, bytes], *, for_browsers: bool = False) -> CertificateAuthority | None:
    """The cluster's CA, or the one for browsers, if the database's records have it."""
    stored = records.get(BROWSER_CA_KEY if for_browsers else CA_KEY)
    return CertificateAuthority(**json.loads(stored)) if stored else None


def parse_shared_certificate(records: Mapping[bytes, bytes]) -> SharedCertificate | None:
    if not (stored := records.get(SHARED_CERTIFICATE_KEY)):
        return None
    fields = json.loads(stored)
    return SharedCertificate(
        fields["certificate"], fields["key"], fields["issuer"], tuple(fields["hosts"]), fields["ends_at"]
    )
