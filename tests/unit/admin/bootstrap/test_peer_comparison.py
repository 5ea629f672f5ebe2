# SPDX-License-Identifier: GPL-3.0-or-later
"""`node add` refuses a host for the differences that its health checks would find."""

from __future__ import annotations

from ctdbpy.admin.bootstrap.peer_comparison import Offer, find_problems
from ctdbpy.config.schema.mounts import mount_of
from ctdbpy.servers.facts.published import NO_ACCOUNT
from ctdbpy.servers.smb import accounts


def problems(file_ids=(), **users):
    offer = Offer(
        token=1,
        directories=[],
        file_ids=list(file_ids),
        users=users,
        has_samba=False,
    )
    return list(find_problems(offer))


def test_a_host_needs_the_file_ids_of_the_cluster():
    assert not problems([("/", "fsname", mount_of("/").source)])
    (problem,) = problems([("/", "fsname", "other:/")])
    assert "not 'other:/', so it would not see the other nodes' locks" in problem


def test_a_host_needs_the_accounts_that_the_cluster_has():
    assert not problems(**accounts.describe_local(["root"]))
    assert not problems(root=NO_ACCOUNT)
    assert problems(no_such_user="uid 7") == [
        "the SMB user 'no_such_user' has no account there, and needs uid 7"
    ]
