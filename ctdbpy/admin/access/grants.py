# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster's CA, and the grants that authorize remote API clients.

A grant gives a role to the holder of a certificate or token. The CA and the grants are stored in a persistent
database, so all nodes share them. A certificate is accepted while its grant exists. Tokens are stored hashed.
"""

from __future__ import annotations

import hashlib
import json
import secrets
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from ctdbpy.admin.commands.definition import Role
from ctdbpy.admin.remote.channels import SERVER_NAME
from ctdbpy.admin.remote.credentials import Credentials
from ctdbpy.client.databases import attach, open_file, read_all
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.transactions import Transaction
from ctdbpy.errors import ClientError
from ctdbpy.wire.constants import DbFlag

DATABASE: Final = "ctdbpy_api.tdb"
#: Lifetime of the CA certificate.
_CA_LIFETIME_DAYS: Final = 3650
#: Certificates are backdated by this much, to allow for clock skew.
_BACKDATE: Final = timedelta(hours=1)
_CA_KEY: Final = b"authority"
_GRANT_PREFIX: Final = b"grant/"
_CA_KEY_USAGE: Final = x509.KeyUsage(
    digital_signature=False,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    key_cert_sign=True,
    crl_sign=False,
    encipher_only=False,
    decipher_only=False,
)


@dataclass(frozen=True, slots=True)
class Grant:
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


def find_grants(cluster: Cluster) -> tuple[Grant, ...]:
    """List all grants, sorted by name. Raises ClientError."""
    database = attach(cluster.connection, DATABASE, DbFlag.PERSISTENT)
    with open_file(cluster.connection, database) as tdb:
        values = [
            each.value
            for each in read_all(database, tdb)
            if each.key.startswith(_GRANT_PREFIX) and each.value
        ]
    return tuple(sorted((Grant(**json.loads(value)) for value in values), key=lambda each: each.name))


def get_or_create_ca(cluster: Cluster) -> CertificateAuthority:
    """Return the cluster's CA, creating it on first use. Raises ClientError."""
    database = attach(cluster.connection, DATABASE, DbFlag.PERSISTENT)
    with Transaction(cluster.connection, database) as transaction:
        stored = transaction.fetch(_CA_KEY)
        if stored:
            return CertificateAuthority(**json.loads(stored))
        ca = _create_ca()
        transaction.store(_CA_KEY, json.dumps(asdict(ca)).encode())
        return ca


def grant(
    cluster: Cluster, name: str, role: Role, days: int, *, with_token: bool
) -> tuple[Grant, Credentials]:
    """Grant a role and return its credentials. Earlier grants with this name stay valid until they expire.

    Raises ClientError.
    """
    if not name or not name.isprintable() or "/" in name or len(name) > 64:
        raise ClientError(f"cannot grant a role to {name!r}: use up to 64 printable characters, without '/'")
    signer = get_or_create_ca(cluster)
    now = datetime.now(UTC)
    expires = now + timedelta(days=days)
    if with_token:
        token = secrets.token_urlsafe(32)
        credentials, mark = Credentials(signer.certificate, token=token), hash_token(token)
    else:
        certificate, key = issue_certificate(signer, name, expires)
        credentials = Credentials(signer.certificate, certificate, key)
        mark = f"{x509.load_pem_x509_certificate(certificate.encode()).serial_number:x}"
    new_grant = Grant(
        name,
        role.name.lower(),
        "token" if with_token else "certificate",
        mark,
        now.isoformat(timespec="seconds"),
        expires.isoformat(timespec="seconds"),
    )
    database = attach(cluster.connection, DATABASE, DbFlag.PERSISTENT)
    with Transaction(cluster.connection, database) as transaction:
        transaction.store(_record_key(new_grant), json.dumps(asdict(new_grant)).encode())
    return new_grant, credentials


def revoke(cluster: Cluster, name: str) -> int:
    """Revoke all grants with this name, and return their number. Raises ClientError."""
    revoked = [each for each in find_grants(cluster) if each.name == name]
    if not revoked:
        known = ", ".join(dict.fromkeys(each.name for each in find_grants(cluster))) or "none"
        raise ClientError(f"cannot revoke '{name}': there is no such grant; there are {known}")
    database = attach(cluster.connection, DATABASE, DbFlag.PERSISTENT)
    with Transaction(cluster.connection, database) as transaction:
        for each in revoked:
            transaction.store(_record_key(each), b"")
    return len(revoked)


def _record_key(entry: Grant) -> bytes:
    return _GRANT_PREFIX + f"{entry.name}/{entry.mark}".encode()


def hash_token(token: str) -> str:
    """The hash of a token. Tokens are long and random, so a fast hash is enough."""
    return hashlib.sha256(token.encode()).hexdigest()


# -- certificates -------------------------------------------------------------------------------------


def _create_ca() -> CertificateAuthority:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "ctdbpy cluster")])
    now = datetime.now(UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _BACKDATE)
        .not_valid_after(now + timedelta(days=_CA_LIFETIME_DAYS))
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        # Strict verifiers, such as Python's since 3.13, insist on these two.
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(_CA_KEY_USAGE, critical=True)
        .sign(key, hashes.SHA256())
    )
    return CertificateAuthority(_pem(certificate), _pem_key(key))


def issue_certificate(
    signer: CertificateAuthority,
    name: str,
    ends: datetime,
    *,
    for_server: bool = False,
    hosts: Sequence[str] = (),
) -> tuple[str, str]:
    """Issue a certificate, and return it with its key, both in PEM.

    A server certificate has SERVER_NAME and `hosts` as subject alternative names.
    """
    issuer = x509.load_pem_x509_certificate(signer.certificate.encode())
    ca_key = serialization.load_pem_private_key(signer.key.encode(), None)
    assert isinstance(ca_key, ec.EllipticCurvePrivateKey)
    key = ec.generate_private_key(ec.SECP256R1())
    use = ExtendedKeyUsageOID.SERVER_AUTH if for_server else ExtendedKeyUsageOID.CLIENT_AUTH
    builder = (
        x509.CertificateBuilder()
        .subject_name(
            x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name.encode()[:64].decode(errors="ignore"))])
        )
        .issuer_name(issuer.subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime.now(UTC) - _BACKDATE)
        .not_valid_after(ends)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage([use]), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key()), critical=False
        )
    )
    if for_server:
        names = x509.SubjectAlternativeName([_subject_alt_name(each) for each in (SERVER_NAME, *hosts)])
        builder = builder.add_extension(names, critical=False)
    return _pem(builder.sign(ca_key, hashes.SHA256())), _pem_key(key)


def _subject_alt_name(text: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(text))
    except ValueError:
        return x509.DNSName(text)


def _pem(certificate: x509.Certificate) -> str:
    return certificate.public_bytes(serialization.Encoding.PEM).decode()


def _pem_key(key: ec.EllipticCurvePrivateKey) -> str:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    ).decode()
