# SPDX-License-Identifier: GPL-3.0-or-later
"""The stages of a run on nodes that the simulator lacks: exempt ones, and those of an older release."""

from __future__ import annotations

from unittest.mock import MagicMock

import pytest

from ctdbpy.conditions import codes
from ctdbpy.nas.core.ports import Unloadable
from ctdbpy.nas.core.run import Run
from ctdbpy.nas.core.state import Entry
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import NFS, Service, Share
from ctdbpy.nas.kinds.service import ServiceKind
from ctdbpy.nas.kinds.share.kind import ShareKind


@pytest.fixture
def host():
    """A node that has all packages, and runs no script."""
    host = MagicMock()
    host.disk.read_applied.return_value = {}
    host.scripts.missing_package.return_value = ""
    host.scripts.is_enabled.return_value = False
    host.scripts.is_skipped.return_value = False
    return host


def test_the_run_that_takes_over_a_disabled_service_reports_it(host):
    host.scripts.was_set_up.return_value = True
    service = Service(NFS)
    run = Run(host, Document(entries={service.key: Entry(0, service.to_fields())}))

    ServiceKind().render(run)

    assert [each.code for each in run.conditions] == [codes.SERVICE_DISABLED]


def test_a_node_that_is_exempt_from_samba_starts_with_a_broken_smb_conf(host):
    document = Document()
    document.propose({Share.key_for("docs"): None})
    host.cluster.read.return_value = document
    host.scripts.is_skipped.return_value = True
    host.samba.load.side_effect = Unloadable("smb.conf has a wrong line")
    host.samba.last_loaded.return_value = None

    ShareKind().render(Run(host, document, is_starting=True))

    host.samba.load.assert_not_called()
