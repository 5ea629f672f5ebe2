# SPDX-License-Identifier: GPL-3.0-or-later
"""An export is compared with what its server says."""

from __future__ import annotations

import pytest

from ctdbpy.services.nfs.servers.read_back import compare_ganesha, compare_kernel

EXPORT = {"path": "/a", "export_id": 1000, "read_only": True, "root_squash": True}
READ_ONLY, WRITABLE = 0x33030A2, 0x33031E2


def reply(clients, options=READ_ONLY, path="/a"):
    rows = (
        f'struct {{\n string "{each}"\n uint32 0\n uint32 {options}\n uint32 487\n }}\n' for each in clients
    )
    return f' uint16 1000\n string "{path}"\n string "/a"\n string ""\n array [\n{"".join(rows)}]'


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
        (["*"], reply(["*"], WRITABLE), "the server gives '*' other rights"),
        (["*"], reply(["*"], path="/b"), "the server has '/b' under its id"),
    ],
)
def test_ganesha_has_to_serve_the_path_clients_and_rights(clients, answer, words):
    assert compare_ganesha(EXPORT | {"clients": clients}, answer) == words


def test_the_kernel_has_to_have_each_option():
    export = EXPORT | {"clients": ["*"]}
    options = "ro,sync,wdelay,secure,root_squash,no_all_squash,no_subtree_check,fsid=1000"
    assert not compare_kernel(export, {"*": options})
    assert compare_kernel(export, {"*": options.replace("secure", "insecure")}) and compare_kernel(export, {})
