# SPDX-License-Identifier: GPL-3.0-or-later
"""Which mounts a node retries after its boot."""

from __future__ import annotations

from ctdbpy.daemon.helpers.storage_drivers import remount


def test_only_missing_mounts_that_shares_need_are_retried_and_only_once_for_each_boot(tmp_path, monkeypatch):
    fstab, journal = tmp_path / "fstab", tmp_path / "journal"
    fstab.write_text("a /proc proc rw\nb /x/nas/ ceph rw\nc /x/manual ceph noauto\nd /x/other ceph rw\n")
    monkeypatch.setattr(remount, "_FSTAB", fstab)
    remount.note_failed_boot(journal, ["/proc", "/x/nas", "/x/manual"])
    assert remount.read_journal(journal)["mounts"] == ["/x/nas"]
    journal.unlink()
    remount.note_failed_boot(journal, ["/x/nas"])
    assert not journal.exists()
