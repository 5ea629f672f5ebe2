# SPDX-License-Identifier: GPL-3.0-or-later
"""What NFS-Ganesha has to parse for one export. tests/cluster/test_many_exports.py runs it."""

from __future__ import annotations

import errno
import tempfile
from pathlib import Path

import pytest

from ctdbpy.servers.nfs.servers.ganesha_dbus import GaneshaBus
from ctdbpy.servers.nfs.servers.ganesha_loader import ExportLoader

pytestmark = pytest.mark.programs("dbus-daemon")

FIRST = b'EXPORT { Export_Id = 1; Path = "/a#}"; CLIENT { Clients = *; } }\n'
INCLUDED = b"export\n{ Export_Id = 2; Path = /b; }\n"
LATIN_1 = b'EXPORT { Export_Id = 3; Path = /c; Pseudo = "/\xe4"; }\n'
WHOLE = b"NFSv4 { Grace_Period = 9; }\n" + FIRST + b"%include other.conf\n" + LATIN_1


@pytest.fixture
def parsed_for(tmp_path, bus):
    directory = tmp_path / "ganesha"
    directory.mkdir()
    (directory / "ganesha.conf").write_bytes(WHOLE)
    (directory / "other.conf").write_bytes(INCLUDED)
    parsed = []

    def add_export(file, _expression):
        parsed.append(Path(file).read_bytes())
        return "s", ("added",)

    def load(number):
        with GaneshaBus() as connection:
            ExportLoader(connection, directory / "ganesha.conf").load(number, is_new=True)
        assert sorted(each.name for each in directory.iterdir()) == ["ganesha.conf", "other.conf"]
        return parsed.pop()

    bus.methods["AddExport"] = add_export
    return load


def test_the_server_parses_only_the_export_that_it_loads(parsed_for):
    assert (parsed_for(1), parsed_for(2)) == (FIRST, INCLUDED)


@pytest.mark.parametrize("number", [3, 4])
def test_an_export_that_cannot_be_copied_exactly_is_loaded_from_the_whole_file(parsed_for, number):
    assert parsed_for(number) == WHOLE


def test_an_export_is_loaded_on_a_full_disk(parsed_for, monkeypatch):
    def fail(**_options):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(tempfile, "NamedTemporaryFile", fail)
    assert parsed_for(1) == WHOLE
