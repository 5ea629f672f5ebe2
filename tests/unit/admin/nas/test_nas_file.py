# SPDX-License-Identifier: GPL-3.0-or-later
"""nas.yaml."""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path

import pytest

from ctdbpy.admin.nas.file import format_file, parse
from ctdbpy.config.parsing.files import decode_text
from ctdbpy.errors import InvalidArgument
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import Share

PAGE = (Path(__file__).parents[4] / "docs/how-to/desired-state.md").read_text()
EXAMPLE = re.search(r"```yaml\n(.*?)```", PAGE, re.DOTALL)[1]


def test_the_manuals_example_is_dumped_as_it_was_applied():
    file, document = parse(EXAMPLE, "nas.yaml"), Document()
    file.values["share/docs"] = replace(file.values["share/docs"], acls=True)
    document.propose(file.values)
    again = parse(format_file(document, file.domain), "dump")
    assert again.domain == file.domain and again.values == {key: document.value(key) for key in file.values}


@pytest.mark.parametrize(
    "comment", ["yes", "1", "a: b # c", "'x'", "[a]", "営業\u3000部", "a\u202eb", "~", "a\\b"]
)
def test_text_stays_text(comment):
    document = Document()
    document.adopt({"share/a": (share := Share("a", "/fs/a", comment, acls=False))})
    text = format_file(document, None)
    assert parse(text, "dump").values == {"share/a": share} and text.replace("\n", "").isprintable()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_file_as_people_save_it_means_the_same(encoding):
    saved = "# ours\n" + EXAMPLE.replace("read only", "Read_Only").replace("/docs", "/docs/").replace(
        "\n", " \r\n"
    )
    assert parse(decode_text(saved.encode(encoding), "f"), "f").values == parse(EXAMPLE, "f").values


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "f"),
        ("shares:\n- name: a\n  pth: /fs/a\n", "f:3.*did you mean 'path'"),
        ("shares:\n- name: a\n", "f:2.*needs 'path'"),
        ("shares:\n- {name: a, path: /fs/a}\n- {name: A, path: /fs/b}\n", "f:3.*on line 2 already"),
        ("shares:\n- {name: a, path: /fs/a, read only: maybe}\n", "f:2.*'maybe'"),
        ("exports:\n- {path: fs, clients: '*'}\n", "f:2"),
        ("shares:\n- name: a\n  path: /fs/a\n  allow:\n", "f:4.*'allow' has no value"),
        ("shares:\n- {name: a, path: /fs/a, options: {hosts allow: }}\n", "f:2.*has no value"),
        ('shares:\n- {name: a, path: /fs/a, allow: "@LAB\\sales"}\n', "f:2.*single quotes"),
        pytest.param(f"# {'ü' * 1_500_000}", "larger than 3 MB", id="large"),
        ("shares: [\n", "f:"),
        ("- a\n", "f:1.*write names with values"),
    ],
)
def test_a_wrong_file_gets_one_line_with_the_place(text, message):
    with pytest.raises(InvalidArgument, match=message) as refusal:
        parse(text, "f")
    assert "\n" not in str(refusal.value)


@pytest.mark.parametrize(("size", "blocks"), [("1.1G", 2306868), ("1 MB", 1954), ("1M", 2048)])
def test_the_size_of_a_lun_is_rounded_up_to_whole_blocks(size, blocks):
    *_, target = parse(EXAMPLE.replace("100GiB", size), "f").values.values()
    assert target.luns[0].size == blocks * 512
