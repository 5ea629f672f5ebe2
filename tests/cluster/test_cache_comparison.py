# SPDX-License-Identifier: GPL-3.0-or-later
"""The cache and the main site see the same files, and the server has no leftovers."""

from __future__ import annotations

import pytest

from tests.cluster.cache_comparison import failures, open_sites


def test_the_office_sees_what_the_server_has() -> None:
    with open_sites(has_stream=False, has_guest=False) as sites:
        reports = list(failures(sites, range(25)))
    assert not reports, "\n".join(reports[:3])


@pytest.mark.long
@pytest.mark.timeout(2400)
@pytest.mark.parametrize("has_stream", [False, True])
def test_the_office_sees_what_linuxs_client_sees_in_500_seeds(has_stream: bool) -> None:
    with open_sites(has_stream=has_stream, has_guest=True) as sites:
        reports = list(failures(sites, range(500)))
    assert not reports, "\n".join(reports[:3])
