# SPDX-License-Identifier: GPL-3.0-or-later
"""Nodes with and without Python's BLAKE2b calculate the same ids."""

from __future__ import annotations

import hashlib
from random import Random

from ctdbpy.core.records.blake2 import blake2b_64


def test_a_python_in_fips_mode_gets_the_same_digests(monkeypatch):
    texts = [Random(size).randbytes(size) for size in range(129)]
    expected = [int.from_bytes(hashlib.blake2b(text, digest_size=8).digest(), "little") for text in texts]
    assert list(map(blake2b_64, texts)) == expected
    # Like RHEL's, this constructor is OpenSSL's, and knows no `digest_size`.
    monkeypatch.setattr(hashlib, "blake2b", hashlib.sha512)
    assert list(map(blake2b_64, texts)) == expected
