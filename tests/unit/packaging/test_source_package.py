# SPDX-License-Identifier: GPL-3.0-or-later
"""The Debian source package builds with Debian's own tools, and gives the package of `./dev deb`."""

from __future__ import annotations

import os
import re
import subprocess
import sys

import pytest

from tests.tidy import tree

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600), pytest.mark.programs("dh", "lintian")]

#: The project has no mail address. docs/internals/packaging.md says so.
EXPLAINED_ERRORS = {"bogus-mail-host", "bogus-mail-host-in-debian-changelog"}
#: Without the programs of .venv.
ENVIRONMENT = {**os.environ, "PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}


def run(*argv, cwd="/"):
    done = subprocess.run(argv, cwd=cwd, env=ENVIRONMENT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
    return done.stdout.strip()


def list_files(package):
    """Each file's mode, owner and path."""
    rows = [line.split() for line in run("dpkg-deb", "--contents", package).splitlines()]
    return {(row[0], row[1], *row[5:]) for row in rows}


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    return run(tree.ROOT / "packaging/build", "--source", sys.executable, tmp_path_factory.mktemp("source"))


@pytest.fixture
def unpacked(source, tmp_path):
    run("dpkg-source", "--extract", source, tmp_path / "ctdbpy")
    return tmp_path / "ctdbpy"


def test_a_patch_of_a_cython_module_is_refused_and_not_ignored(unpacked):
    with (unpacked / "ctdbpy/store/tdb.pyx").open("a") as file:
        file.write("PATCHED = True\n")
    done = subprocess.run(
        ["debian/rules", "build"], cwd=unpacked, capture_output=True, text=True, check=False
    )
    assert done.returncode != 0
    assert "ctdbpy/store/tdb.pyx: " in done.stdout


@pytest.mark.root("namespaces")
def test_it_builds_without_the_network_and_lintian_finds_no_new_error(unpacked, tmp_path):
    run("unshare", "--net", "dpkg-buildpackage", "--no-sign", cwd=unpacked)
    (package,) = tmp_path.glob("*.deb")
    from_tree = run(tree.ROOT / "packaging/build", sys.executable, tmp_path / "from_tree")
    assert list_files(package) == list_files(from_tree)

    run("dpkg-deb", "--extract", package, tmp_path / "root")
    modules = tmp_path / "root/usr/lib/python3/dist-packages"
    paths = [path.relative_to(modules) for path in modules.rglob("*.so")]
    names = [str(path).partition(".")[0].replace("/", ".") for path in paths]
    run(sys.executable, "-c", f"import {', '.join(names)}", cwd=modules)

    (changes,) = tmp_path.glob("*.changes")
    report = run("lintian", "--fail-on", "none", changes)
    print(report)
    assert set(re.findall(r"(?m)^E: [^:]+: (\S+)", report)) <= EXPLAINED_ERRORS
