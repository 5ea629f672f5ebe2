# SPDX-License-Identifier: GPL-3.0-or-later
"""Secure links and signed heartbeats with OpenSSL's FIPS provider, and with an older release.

Debian 13 has the provider in openssl-provider-fips. OPENSSL_MODULES names another directory with fips.so.
"""

from __future__ import annotations

import os
import shutil
import sys
import sysconfig
from pathlib import Path

import pytest

from ctdbpy.lab import Lab
from ctdbpy.lab.services import Cluster

pytestmark = pytest.mark.long

_MODULES = os.environ.get("OPENSSL_MODULES", f"/usr/lib/{sysconfig.get_config_var('MULTIARCH')}/ossl-modules")
_PROVIDER = Path(_MODULES, "fips.so")
_ENVIRON = {"OPENSSL_CONF": "/tmp/openssl.cnf", "OPENSSL_MODULES": "/cluster"}
_ONLY_FIPS = """
openssl_conf = start
.include /cluster/fips.cnf
[start]
providers = providers
alg_section = algorithms
[providers]
fips = fips_sect
base = base
[base]
activate = 1
[algorithms]
default_properties = fips=yes
"""
_SIGNERS = """
from ctdbpy.client.connection import Connection
from ctdbpy.wire.controls import Control
with Connection() as connection:
    for senders in connection.ask_each(Control.GET_HEARTBEATS, nodes=range(3)).values():
        print(*(each.get("signed") for each in senders.entries))
"""


def check_secure(lab, cluster):
    cluster.wait_healthy()
    cluster.tool("n0", "attach", "kept.tdb", "persistent")
    cluster.tool("n0", "pstore", "kept.tdb", "key", "value")
    cluster.tool("n0", "recover")
    cluster.wait_healthy()
    for host in lab.nodes:
        assert cluster.tool(host, "pfetch", "kept.tdb", "key").stdout.strip() == "value"
    # Without heartbeats the links alone would keep the cluster up, so ask whether signed ones arrive.
    assert lab.run("n0", [sys.executable, "-c", _SIGNERS], timeout_s=60).stdout.split() == ["yes"] * 6


@pytest.mark.release
@pytest.mark.skipif(not _PROVIDER.exists(), reason="OpenSSL has no FIPS provider here")
def test_nodes_in_fips_mode_join_each_other_and_an_ordinary_node():
    with Lab(nodes=3, clients=0) as lab:
        shutil.copy(_PROVIDER, lab.path("n0", "/cluster"))
        lab.shell("n0", "openssl fipsinstall -module /cluster/fips.so -out /cluster/fips.cnf")
        lab.path("n1", "/tmp/openssl.cnf").touch()
        for host in ("n0", "n2"):
            lab.path(host, "/tmp/openssl.cnf").write_text(_ONLY_FIPS)
            for words in (["dgst", "-blake2s256", "/dev/null"], ["genpkey", "-algorithm", "X25519"]):
                assert lab.run(host, ["openssl", *words], timeout_s=30, env=_ENVIRON, check=False).returncode
        cluster = Cluster(lab, "ctdbpy", secure=True, patient=True, environ=_ENVIRON)
        cluster.configure()
        for host in lab.nodes:
            cluster.start(host)
        check_secure(lab, cluster)
