# SPDX-License-Identifier: GPL-3.0-or-later
"""An earlier release as one more side of a comparison."""

from __future__ import annotations

from ctdbpy.lab.services import Cluster
from tests.releases import RELEASE_0_4, build_release, copy_package

#: The last release whose recoveries copy all records to all nodes.
EARLIER = RELEASE_0_4
DAEMONS = ("debian", EARLIER, "ctdbpy")
PACKAGE = "/cluster/earlier"


def flavour_of(daemon: str) -> str:
    return "ctdbpy" if daemon == EARLIER else daemon


def install_earlier(cluster: Cluster) -> None:
    """Have all nodes run the earlier release. It is built the first time."""
    copy_package(build_release(EARLIER), cluster.lab.path(cluster.hosts[0], PACKAGE))
    for host in cluster.hosts:
        cluster.install(host, PACKAGE)
