# SPDX-License-Identifier: GPL-3.0-or-later
"""Which releases of the MDS an eviction can crash, by which requests, and what these wait for."""

from __future__ import annotations

import pytest

from ctdbpy.daemon.helpers.storage_drivers.mds_stats import (
    Stat,
    awaited_clients,
    crashes_on_eviction,
    stats_in,
)

STAMP = "2027-01-03T08:00:00.000000+0000 caller_uid=0, caller_gid=0{0,})"


def op(request, flag_point="failed to rdlock, waiting"):
    description = f"client_request(client.{request} {STAMP}"
    return {"description": description, "age": 11.5, "type_data": {"flag_point": flag_point}}


def inode(*revoked, path="/"):
    caps = [{"client_id": each, "issued": "pAsLsXsFrw", "pending": "pAsLsXsFr"} for each in revoked]
    return {"path": path, "client_caps": [*caps, {"client_id": 1, "issued": "pFr", "pending": "pFr"}]}


@pytest.mark.parametrize(
    "version", ["17.2.8", "18.2.5", "18.2.8", "18.2.1-262.el9cp", "19.2.3", "20.2.1", ""]
)
def test_a_release_without_the_repair_and_an_unknown_one_can_crash(version):
    assert crashes_on_eviction(version)


@pytest.mark.parametrize("version", ["19.2.4", "19.2.6", "20.2.2", "20.2.4", "21.2.0"])
def test_a_release_with_only_a_part_of_the_repair_can_crash(version):
    assert crashes_on_eviction(version)


@pytest.mark.parametrize("version", ["16.2.15", "17.2.7", "18.2.4", "22.2.0"])
def test_a_release_before_the_fault_or_with_its_repair_cannot(version):
    assert not crashes_on_eviction(version)


def test_only_a_getattr_or_lookup_that_has_joined_no_batch_holds_up_an_eviction():
    ops = [
        op("4349:119 getattr XsFa #0x10"),
        op("7:2 lookup #0x1/a #0x2 b"),
        op("6:2 getattr Fs /a/b"),
        op("5:1 getattr XsFa #0x10", "joining batch getattr"),
        op("8:3 open #0x1"),
        op("9:4 lookupino #0x1"),
    ]
    assert stats_in({"ops": ops}) == [
        Stat(4349, 11.5, 16, ""),
        Stat(7, 11.5, 1, "a #0x2 b"),
        Stat(6, 11.5, 0, ""),
    ]
    assert stats_in(None) == []


@pytest.mark.parametrize(
    ("name", "answers", "awaited"),
    [
        ("", {16: inode(7, 8)}, {7, 8}),
        ("", {16: inode()}, set()),
        ("", {}, set()),
        ("file", {16: inode(7, path="/deep"), "/deep/file": [inode(8)]}, {8}),
        ("file", {16: inode(7), "/file": [inode()]}, {7}),
        ("absent", {16: inode(7)}, {7}),
    ],
)
def test_a_stat_waits_for_the_revocations_on_its_file_or_else_on_its_directory(name, answers, awaited):
    def ask_mds(_prefix, number=None, root=None, depth=None):
        return answers.get(number or root)

    assert awaited_clients(Stat(7, 11.5, 16, name), ask_mds) == awaited
