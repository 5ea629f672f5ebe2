# SPDX-License-Identifier: GPL-3.0-or-later
"""A real mail server on loopback gets the password only if its certificate is trusted."""

from __future__ import annotations

import asyncio
import ssl
import subprocess
import tempfile
from importlib.util import find_spec
from pathlib import Path

import pytest

from ctdbpy.alerts import delivery
from ctdbpy.errors import ServiceError

smtp = pytest.importorskip("aiosmtpd.smtp")

DEBIANS_APPRISE = Path("/usr/lib/python3/dist-packages/apprise")
MESSAGE = {"title": "title", "body": "body", "notify_type": "info"}


@pytest.fixture(params=["Debian", pytest.param("PyPI", marks=pytest.mark.release)])
def directory(request, monkeypatch):
    """Has the Apprise to use. The delivery gives up root, and could not read pytest's directories."""
    source = DEBIANS_APPRISE if request.param == "Debian" else Path(find_spec("apprise").origin).parent
    if not source.exists():
        pytest.skip("needs Debian's package apprise")
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        Path(name, "apprise").symlink_to(source)
        monkeypatch.setenv("PYTHONPATH", name, prepend=":")
        yield Path(name)


def deliver(directory, mode, *, name="IP:127.0.0.1", scheme="mailtos", options=""):
    """Returns the passwords that the server has got, and the error. name: that of its certificate."""
    command = "openssl req -x509 -newkey ed25519 -nodes -keyout key -out certificate -subj /CN=mail -addext"
    subprocess.run(
        [*command.split(), f"subjectAltName={name}"], cwd=directory, check=True, capture_output=True
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "certificate", directory / "key")
    passwords = []

    def log_in(_server, _session, _envelope, _mechanism, login):
        passwords.append(login.password)
        return smtp.AuthResult(success=True)

    def session():
        return smtp.SMTP(
            None, hostname="mail", tls_context=context, authenticator=log_in, auth_require_tls=False
        )

    async def run():
        loop = asyncio.get_running_loop()
        async with await loop.create_server(
            session, "127.0.0.1", 0, ssl=context if mode == "ssl" else None
        ) as server:
            port = server.sockets[0].getsockname()[1]
            url = f"{scheme}://nas:s3cret@127.0.0.1:{port}?from=a@lab.test&to=b@lab.test&mode={mode}{options}"
            try:
                await asyncio.to_thread(delivery.send, url, MESSAGE)
            except ServiceError as error:
                return str(error)
        return ""

    return passwords, asyncio.run(run())


@pytest.mark.parametrize(
    ("scheme", "mode"),
    [
        ("mailtos", "starttls"),
        pytest.param("mailtos", "ssl", marks=pytest.mark.release),
        pytest.param("mailto", "starttls", marks=pytest.mark.release),
        pytest.param("jsons", "ssl", marks=pytest.mark.release),
    ],
)
def test_a_server_with_an_unknown_certificate_gets_no_password(directory, scheme, mode):
    passwords, error = deliver(directory, mode, scheme=scheme)
    assert not passwords
    assert "self-signed certificate" in error and "verify=no" in error


@pytest.mark.release
@pytest.mark.parametrize("mode", ["starttls", "ssl"])
def test_a_private_ca_counts_for_the_right_name_only(directory, mode, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(directory / "certificate"))
    assert deliver(directory, mode) == ([b"s3cret"], "")
    passwords, error = deliver(directory, mode, name="DNS:other.lab.test")
    assert not passwords
    assert "mismatch" in error and "127" not in error


@pytest.mark.release
@pytest.mark.parametrize("mode", ["starttls", "ssl"])
def test_the_url_can_turn_the_check_off(directory, mode):
    assert deliver(directory, mode, options="&verify=no") == ([b"s3cret"], "")
