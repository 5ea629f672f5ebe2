# SPDX-License-Identifier: GPL-3.0-or-later
"""Issues the cluster's CAs, and the logins that authorize remote API clients.

A login gives a role to the holder of a certificate or token. The CA and the logins are stored in a persistent
database, so all nodes share them. A certificate is accepted while its login exists. Tokens are stored hashed.
"""

from __future__ import annotations

import hashlib
import json
import re
import secrets
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict
from datetime import UTC, datetime, timedelta
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from ctdbpy.admin.commands import addresses, domain
from ctdbpy.admin.commands.definition import Role
from ctdbpy.admin.logins.login_links import check_name
from ctdbpy.admin.logins.replica import Replica, update_replica
from ctdbpy.admin.remote.channels import SERVER_NAME
from ctdbpy.admin.remote.credentials import Credentials
from ctdbpy.client.connection import TimeUp
from ctdbpy.client.databases import attach
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.targets import require_active
from ctdbpy.client.transactions import Transaction
from ctdbpy.errors import ClientError, InvalidArgument
from ctdbpy.nas.audit.comparison import compare_entries
from ctdbpy.nas.audit.submission import submit
from ctdbpy.runtime.node_actions import run_on_nodes
from ctdbpy.servers.api.api_database import DATABASE, LOGIN_PREFIX, PORT_KEY, parse_port_setting
from ctdbpy.servers.api.records import (
    BROWSER_CA_KEY,
    CA_KEY,
    SHARED_CERTIFICATE_KEY,
    CertificateAuthority,
    Login,
    SharedCertificate,
    parse_logins,
)
from ctdbpy.system.subject import READ_NAMES
from ctdbpy.wire.constants import DbFlag, NodeFlag

#: Lifetime of the CA certificate.
_CA_LIFETIME_DAYS: Final = 3650
#: Certificates are backdated by this much, to allow for clock skew.
_BACKDATE: Final = timedelta(hours=1)
#: It outlasts the login that is made with it. No browser refuses this lifetime.
_SHARED_CERTIFICATE_DAYS: Final = 397
_DNS_NAME: Final = re.compile(r"([a-z0-9][a-z0-9-]{0,62}\.){0,20}[a-z][a-z0-9-]{0,62}")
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


def find_logins(cluster: Cluster) -> tuple[Login, ...]:
    """List the logins that this node knows, sorted by name. Raises ClientError."""
    return parse_logins(update_replica(cluster.connection, Replica()).records)


def get_or_create_ca(cluster: Cluster) -> CertificateAuthority:
    """Return the cluster's CA, creating it on first use. Raises ClientError."""
    with transaction_of(cluster) as transaction:
        stored = transaction.fetch(CA_KEY)
        if stored:
            return CertificateAuthority(**json.loads(stored))
        ca = _create_ca()
        transaction.store(CA_KEY, json.dumps(asdict(ca)).encode())
        return ca


def add_login(
    cluster: Cluster, name: str, role: Role, days: int, *, with_token: bool
) -> tuple[Login, Credentials]:
    """Add a login and return its credentials. Earlier logins with this name stay valid until they expire.

    Raises ClientError.
    """
    new_login, credentials = create_login(cluster, name, role, days, with_token=with_token)
    with transaction_of(cluster) as transaction:
        store_login(transaction, new_login)
    return new_login, credentials


def create_login(
    cluster: Cluster, name: str, role: Role, days: int, *, with_token: bool
) -> tuple[Login, Credentials]:
    """A login and its credentials, which count only after `store_login`. Raises ClientError."""
    check_name(name)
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
    new_login = Login(
        name,
        role.name.lower(),
        "token" if with_token else "certificate",
        mark,
        now.isoformat(timespec="seconds"),
        expires.isoformat(timespec="seconds"),
    )
    return new_login, credentials


def store_login(transaction: Transaction, entry: Login) -> bytes:
    """Returns the key of its record."""
    key = _record_key(entry)
    transaction.store(key, json.dumps(asdict(entry)).encode())
    return key


def revoke(cluster: Cluster, name: str) -> int:
    """Revoke all logins with this name, and return their number. Raises ClientError."""
    revoked = [each for each in find_logins(cluster) if each.name == name]
    if not revoked:
        known = ", ".join(dict.fromkeys(each.name for each in find_logins(cluster))) or "none"
        raise ClientError(f"cannot revoke '{name}': there is no such grant; there are {known}")
    with transaction_of(cluster) as transaction:
        for each in revoked:
            transaction.store(_record_key(each), b"")
    return len(revoked)


@contextmanager
def transaction_of(cluster: Cluster) -> Iterator[Transaction]:
    """A transaction on the API's database. The audit trail gets what it changes. Raises ClientError."""
    connection = cluster.connection
    require_active(connection, "change grants or CAs")
    try:
        transaction = Transaction(connection, attach(connection, DATABASE, DbFlag.PERSISTENT))
    except TimeUp:
        raise TimeUp(
            "cannot change grants or CAs: this node does not serve now; see 'ctdbctl status'"
        ) from None
    with transaction:
        before = transaction.fetch_all()
        yield transaction
        after = transaction.fetch_all()
    changes = []
    # One by one, because a name may have several logins.
    for key, value in after.items():
        if value != (old := before.get(key, b"")):
            changes += compare_entries(_as_entries(key, old), _as_entries(key, value))
    submit(connection, changes)


def _as_entries(key: bytes, value: bytes) -> dict[str, object]:
    """A record as the audit trail shows it: without marks and private keys. A damaged one is no entry."""
    with suppress(ValueError, TypeError, x509.ExtensionNotFound):
        if key.startswith(LOGIN_PREFIX):
            login = Login(**json.loads(value))
            return {f"login/{login.name}": {"role": login.role, "kind": login.kind, "ends_at": login.ends_at}}
        if key == PORT_KEY and (port := parse_port_setting({key: value}).port):
            return {"port/web UI": {"number": port}}
        if key == BROWSER_CA_KEY:
            ca = CertificateAuthority(**json.loads(value))
            serial = x509.load_pem_x509_certificate(ca.certificate.encode()).serial_number
            return {
                "ca/browsers": {"valid_for": list(map(str, permitted_names(ca))), "serial": f"{serial:x}"}
            }
    return {}


def _record_key(entry: Login) -> bytes:
    return LOGIN_PREFIX + f"{entry.name}/{entry.mark}".encode()


def hash_token(token: str) -> str:
    """The hash of a token. Tokens are long and random, so a fast hash is enough."""
    return hashlib.sha256(token.encode(errors="replace")).hexdigest()


# -- certificates -------------------------------------------------------------------------------------


def cluster_names(cluster: Cluster, nodes: Sequence[int] | None = None) -> list[str]:
    """The names and addresses of all nodes, the public addresses, and the cluster's name in its domain.

    nodes: Ask only these. Raises ClientError if a node does not answer: a CA cannot be extended later.
    """
    if nodes is None:
        nodes = [node.pnn for node in cluster.nodes() if not node.flags & NodeFlag.DELETED]
    results, errors = run_on_nodes(cluster.connection, nodes, READ_NAMES)
    for pnn, error in errors.items():
        raise ClientError(f"cannot find the names of node {pnn}: {error}; give the names of the web UI")
    names = [name for each in results.values() for name in each]
    names += [each.address for each in addresses.list_(cluster).addresses]
    with suppress(ClientError):  # Samba may not be configured.
        names.append(domain.status(cluster).dns_name or "")
    return sorted({name.lower() for name in names if _is_constraint(name)})


def create_browser_ca(cluster: Cluster, names: Sequence[str]) -> CertificateAuthority:
    """Replace the CA for browsers with a `constrained_ca`. Raises ClientError."""
    ca = constrained_ca(names)
    with transaction_of(cluster) as transaction:
        store_browser_ca(transaction, ca)
    return ca


def store_browser_ca(transaction: Transaction, ca: CertificateAuthority) -> None:
    transaction.store(BROWSER_CA_KEY, json.dumps(asdict(ca)).encode())


def store_shared_certificate(
    transaction: Transaction, ca: CertificateAuthority, hosts: Sequence[str]
) -> None:
    """Issue the certificate of all nodes: for these hosts, and each name and address that the CA lists."""
    names = set(hosts)
    for each in permitted_names(ca):
        if isinstance(each, str):
            names.add(each)
        elif each.num_addresses == 1:
            names.add(str(each.network_address))
    ends = datetime.now(UTC) + timedelta(days=_SHARED_CERTIFICATE_DAYS)
    certificate, key = issue_certificate(ca, SERVER_NAME, ends, for_server=True, hosts=sorted(names))
    shared = SharedCertificate(certificate, key, ca.certificate, tuple(sorted(names)), ends.isoformat())
    transaction.store(SHARED_CERTIFICATE_KEY, json.dumps(asdict(shared)).encode())


def constrained_ca(names: Sequence[str]) -> CertificateAuthority:
    """A CA that can sign only for these DNS names, addresses and networks. Raises InvalidArgument."""
    permitted = [_parse_constraint(each) for each in (SERVER_NAME, *names)]
    dns_names = [each.value for each in permitted if isinstance(each, x509.DNSName)]
    # A name includes all names below it, and a host name such as `storage` is a top-level domain, too.
    excluded: list[x509.GeneralName] = [
        x509.DNSName(f".{name}")
        for name in dns_names
        if "." not in name and not any(each.endswith(f".{name}") for each in dns_names)
    ]
    # A kind of name that the constraints do not mention would be unrestricted (RFC 5280, 4.2.1.10).
    if len(dns_names) == len(permitted):
        excluded += [_parse_constraint(each) for each in ("0.0.0.0/0", "::/0")]
    return _create_ca(x509.NameConstraints(permitted, excluded or None))


def _is_constraint(text: str) -> bool:
    with suppress(InvalidArgument):
        return bool(_parse_constraint(text))
    return False


def _parse_constraint(text: str) -> x509.GeneralName:
    if _DNS_NAME.fullmatch(name := text.lower().strip(".")):
        return x509.DNSName(name)
    try:
        return x509.IPAddress(ip_network(text, strict=False))
    except ValueError:
        raise InvalidArgument(f"cannot use {text!r}: it is not a DNS name, an address or a network") from None


def permitted_names(ca: CertificateAuthority) -> list[str | IPv4Network | IPv6Network]:
    """The DNS names and networks that a CA for browsers was created for."""
    extensions = x509.load_pem_x509_certificate(ca.certificate.encode()).extensions
    subtrees = extensions.get_extension_for_class(x509.NameConstraints).value.permitted_subtrees or ()
    return [each.value for each in subtrees if each.value != SERVER_NAME]


def can_sign_for(ca: CertificateAuthority, host: str) -> bool:
    """Whether a CA for browsers gives each node a certificate for this name or address."""
    permitted = permitted_names(ca)
    try:
        address = ip_address(host)
    except ValueError:
        return host in permitted
    return any(address in each for each in permitted if not isinstance(each, str))


def browser_hosts(ca: CertificateAuthority, host_names: Sequence[str], address: str) -> list[str]:
    """The names for a node's certificate. A single one that the CA may not sign would make it invalid."""
    hosts = []
    for each in permitted_names(ca):
        if isinstance(each, str):
            hosts += [
                each,
                *(name for name in host_names if "." in each and name.lower().endswith(f".{each}")),
            ]
        elif each.num_addresses == 1:
            hosts.append(str(each.network_address))
        elif ip_address(address) in each:
            hosts.append(address)
    return hosts


def _create_ca(constraints: x509.NameConstraints | None = None) -> CertificateAuthority:
    key = ec.generate_private_key(ec.SECP256R1())
    # A browser may hold the CAs of several clusters, and lists them by name.
    title = f"ctdbpy web UI {secrets.token_hex(4)}" if constraints else "ctdbpy cluster"
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, title)])
    now = datetime.now(UTC)
    builder = (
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
    )
    if constraints:
        builder = builder.add_extension(constraints, critical=True).add_extension(
            x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False
        )
    return CertificateAuthority(_pem(builder.sign(key, hashes.SHA256())), _pem_key(key))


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
