# SPDX-License-Identifier: GPL-3.0-or-later
"""An export is compared with what its server says."""

from __future__ import annotations

import pytest

from ctdbpy.servers.nfs.servers.read_back import ServedClient, ServedExport, compare_ganesha, compare_kernel

EXPORT = {"path": "/a", "export_id": 1000, "read_only": True, "root_squash": True}
READ_ONLY, WRITABLE = 0x33030A2, 0x33031E2


def reply(clients, options=READ_ONLY, path="/a"):
    return ServedExport(path, tuple(ServedClient(each, 7, 8, options & 0x1F3E7) for each in clients))


@pytest.mark.parametrize(
    ("clients", "answer", "words"),
    [
        (
            ["10.0.0.7", "fd00::/64", "@lab", "*.test"],
            reply(["10.0.0.7/32", "fd00::/64", "lab", "*.test"]),
            "",
        ),
        (["host"], reply(["10.0.0.7/32", "fd00::7/128"]), ""),
        (["host"], reply(["*"]), "the server also admits '*'"),
        (["10.0.0.7", "*"], reply(["*"]), "the server does not admit '10.0.0.7'"),
        (["10.0.0.7", "10.0.0.8"], reply([]), "the server does not admit '10.0.0.7', '10.0.0.8'"),
        (
            ["10.0.0.0/24", "fd00::/112"],
            reply([]),
            "the server cannot parse 'fd00::/112'; use a prefix of at most 99 bits, or addresses",
        ),
        (["*"], reply(["*"], WRITABLE), "the server gives '*' other rights"),
        (["*(insecure,anonuid=7,anongid=8)"], reply(["*"]), ""),
        *(
            ([f"*(insecure,{option})"], reply(["*"]), "the server gives '*' other rights")
            for option in ("secure", "anonuid=8", "all_squash", "sec=krb5p")
        ),
        (["*"], reply(["*"], path="/b"), "the server has '/b' under its id"),
    ],
)
def test_ganesha_has_to_serve_the_path_clients_and_rights(clients, answer, words):
    assert compare_ganesha(EXPORT | {"clients": clients}, answer) == words


def test_the_kernel_has_to_have_each_option():
    export = EXPORT | {"clients": ["*"]}
    options = "ro,sync,wdelay,secure,root_squash,no_all_squash,no_subtree_check,fsid=1000"
    options += ",anonuid=65534,anongid=65534,sec=sys"
    assert not compare_kernel(export, {"*": options})
    assert compare_kernel(export, {"*": options.replace("secure", "insecure")}) and compare_kernel(export, {})
