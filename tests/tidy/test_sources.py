# SPDX-License-Identifier: GPL-3.0-or-later
"""How a source file looks: licence, docstring, names."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path

from tests.tidy import tree

_EMPTY_NAMES = {"utils", "util", "helpers", "helper", "common", "manager"}


def _offending(found: Iterable[str]) -> None:
    lines = list(found)
    assert not lines, "\n" + "\n".join(lines)


def test_every_source_file_names_its_licence_first() -> None:
    def unlicensed(path: Path) -> bool:
        head = tree.text(path).splitlines()[:2]
        return not any("SPDX-License-Identifier: GPL-3.0-or-later" in line for line in head)

    _offending(f"{path}: no SPDX line at its top" for path in tree.sources() if unlicensed(path))


def test_every_module_has_a_docstring() -> None:
    def silent(path: Path) -> bool:
        code = (line for line in tree.text(path).splitlines() if line.strip() and not line.startswith("#"))
        return not next(code, "").startswith(('"""', 'r"""'))

    modules = [path for path in tree.files() if path.suffix in {".py", ".pyx"}]
    _offending(f"{path}: no docstring" for path in modules if silent(path))


def test_programs_are_started_without_the_directory_they_are_called_in() -> None:
    """Python would look for modules there first.

    Another user with write access there could run code as root.
    """
    _offending(
        f"{path}: Python is started without -P"
        for path in tree.modules("ctdbpy")
        if path.parts[1] != "lab" and re.search(r"sys\.executable,\s*\"-m\"", tree.text(path))
    )


def test_modules_are_named_for_what_they_hold() -> None:
    _offending(
        f"{path}: a name that says nothing"
        for path in tree.sources()
        if path.parts[0] in {"ctdbpy", "tests"}
        and not _EMPTY_NAMES.isdisjoint(path.with_suffix("").parts)
        # The daemon's helper processes are a subject, and CTDB calls them so.
        and not ("/daemon/helpers/" in str(path) and path.stem not in _EMPTY_NAMES)
    )


def test_lab_tests_share_code_only_through_helper_modules() -> None:
    _offending(
        f"{path}: imports from a file of tests"
        for path in tree.modules("tests")
        if re.search(r"from tests\.(cluster|interop)(\.| import )test_", tree.text(path))
    )
