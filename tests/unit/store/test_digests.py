# SPDX-License-Identifier: GPL-3.0-or-later
"""The digest depends on keys and values, and on nothing else."""

from __future__ import annotations

from contextlib import suppress

from hypothesis import given
from hypothesis import strategies as st

from ctdbpy.errors import ProtocolError
from ctdbpy.store.digests import add_records
from ctdbpy.wire.codecs import U64
from ctdbpy.wire.records import SEQNUM_KEY, RecBuffer, RecData, RecordHeader


def packed(*pairs: tuple[bytes, bytes], rsn: int = 1) -> bytes:
    return RecBuffer(1, tuple(RecData.of(key, RecordHeader(rsn), value) for key, value in pairs)).pack()


def test_the_digest_of_known_records_never_changes() -> None:
    assert add_records(packed()) == (0, 0)
    assert add_records(packed((b"key", b"a longer value"), (SEQNUM_KEY, U64.pack(7)))) == (
        7,
        0xD66B186CD8AFEC83,
    )


def test_order_buffers_headers_and_deleted_records_do_not_count() -> None:
    one, other = (b"a", b"1"), (b"b", b"2")
    in_parts = add_records(packed(one, (b"deleted", b"")), *add_records(packed(other, rsn=9)))
    assert in_parts == add_records(packed(one, other))


def test_similar_databases_differ() -> None:
    databases = [
        [(b"a", b"1"), (b"b", b"2")],
        [(b"a", b"2"), (b"b", b"1")],
        [(b"a", b"1\0"), (b"b", b"2")],
        [(b"a1", b"\0"), (b"b", b"2")],
    ]
    assert len({add_records(packed(*each)) for each in databases}) == len(databases)


@given(st.integers(0, 60), st.binary(max_size=8), st.integers(0, 60))
def test_a_damaged_buffer_is_read_or_refused(at: int, noise: bytes, length: int) -> None:
    buffer = packed((b"key", b"value"))
    with suppress(ProtocolError):
        add_records((buffer[:at] + noise + buffer[at + len(noise) :])[:length])
