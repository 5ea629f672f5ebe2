# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl system install` adds what pip cannot, and touches no file of others."""

from __future__ import annotations

import shutil
import tomllib

import pytest

from ctdbpy.admin.bootstrap.system_files import SystemFiles
from ctdbpy.errors import ClientError
from tests.releases import ROOT


@pytest.fixture
def system(tmp_path):
    """An environment with the files that pyproject.toml tells pip to install."""
    environment = tmp_path / "opt/ctdbpy"
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    for directory, patterns in project["tool"]["setuptools"]["data-files"].items():
        (environment / directory).mkdir(parents=True, exist_ok=True)
        for source in (path for pattern in patterns for path in ROOT.glob(pattern)):
            shutil.copy(source, environment / directory)
    (environment / "bin").mkdir()
    for name in project["project"]["scripts"]:
        (environment / "bin" / name).touch()
    return SystemFiles(tmp_path, environment)


def files(system, directory):
    return {path for path in (system.root / directory).rglob("*") if path.is_symlink() or path.is_file()}


def test_units_and_links_lead_to_the_environment(system):
    paths = system.install()
    assert str((system.root / "usr/bin/ctdb").readlink()) == "/opt/ctdbpy/bin/ctdbpy-ctdb"
    for unit in (system.root / "usr/lib/systemd/system").iterdir():
        starts = [line for line in unit.read_text().splitlines() if line.startswith("ExecStart=")]
        assert starts and all(line.split("=")[1].split()[0] in paths for line in starts), unit
    assert "/opt/ctdbpy/bin/python" in (system.root / "usr/share/ctdb/functions").read_text()


def test_every_man_page_is_installed(system):
    system.install()
    assert {page.name for page in files(system, "usr/share/man")} == {
        page.name for page in ROOT.glob("docs/man/*")
    }


def test_an_upgrade_drops_old_files_and_keeps_the_choice_of_scripts(system):
    system.install()
    (system.root / "etc/ctdb/events/legacy/05.system.script").unlink()
    (system.environment / "bin/ctdbpy-onnode").unlink()
    system.install()
    assert not (system.root / "usr/bin/onnode").is_symlink()
    assert len(files(system, "etc/ctdb/events/legacy")) == 4


def test_a_file_of_another_package_stops_the_installation_before_any_change(system):
    (theirs := system.root / "usr/bin/ctdb").parent.mkdir(parents=True)
    theirs.write_text("Samba's")
    with pytest.raises(ClientError, match="'/usr/bin/ctdb' exists already"):
        system.install()
    assert files(system, "usr") == {theirs} and not files(system, "etc")


def test_uninstall_leaves_only_the_configuration(system):
    system.install()
    (own := system.root / "etc/ctdbpy/cluster.yaml").write_text("nodes: []\n")
    system.uninstall()
    assert not files(system, "usr")
    assert files(system, "etc") - files(system, "etc/ctdb/events") == {own}
    with pytest.raises(ClientError, match="installed nothing"):
        system.uninstall()


def test_files_that_a_package_has_replaced_are_not_removed(system):
    system.install()
    (theirs := system.root / "usr/bin/ctdb").unlink()
    theirs.write_text("Samba's")
    before = files(system, "usr")
    for change in (system.install, system.uninstall):
        with pytest.raises(ClientError, match="nothing was changed: '/usr/bin/ctdb'"):
            change()
    assert files(system, "usr") == before and theirs.read_text() == "Samba's"


def test_an_edited_configuration_file_stays(system):
    system.install()
    (edited := system.root / "etc/logrotate.d/ctdbpy").write_text("daily\n")
    system.install()
    system.uninstall()
    assert edited.read_text() == "daily\n"
