# SPDX-License-Identifier: GPL-3.0-or-later
"""The file without a node keeps a quorum, and its main site."""

from __future__ import annotations

import pytest

from ctdbpy.admin.configuration import removal
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.errors import ClientError


def without(number, *sites, more="", voters=(0, 1, 2)):
    lines = (
        f"- {{number: {pnn}, address: 10.0.0.{pnn + 1}{site and ', site: '}{site}}}\n"
        for pnn, site in enumerate(sites)
    )
    file = read_cluster(f"nodes:\n{''.join(lines)}{more}", "cluster.yaml")
    text, warning = removal.edit(file, file.node(number), voters)
    return read_cluster(text, file.source), warning


@pytest.mark.parametrize(
    ("more", "needs_both"),
    [
        ("", True),
        ("quorum: auto\n", True),
        ("cluster lock: /a/lock\nsettings: {cluster: {watchdog: /dev/watchdog}}\n", True),
        ("cluster lock: /a/lock\n", False),
        ("arbiter: 10.0.0.9\n", False),
        ("quorum: none\n", False),
    ],
)
def test_two_nodes_without_a_tie_breaker_keep_a_majority(more, needs_both):
    file, warning = without(2, "", "", "", more=more)
    assert ("quorum: majority" in file.text) is bool(warning) is needs_both


def test_the_main_site_stays_when_its_first_node_goes():
    file, _warning = without(0, "home", "branch", "home", voters=(0, 2))
    assert file.effective_main_site == "home"


def test_the_last_node_of_the_main_site_goes_only_after_a_promotion():
    with pytest.raises(ClientError, match="cluster promote"):
        without(0, "home", "branch", more="main site: home\n", voters=(0,))
    file, _warning = without(0, "home", "branch", more="main site: home\n", voters=(1,))
    assert file.effective_main_site == "branch"
