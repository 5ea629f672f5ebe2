# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks the layout of the web UI. With CTDBPY_PICTURES=DIRECTORY, each check saves screenshots."""

from __future__ import annotations

import os
import subprocess
import tarfile
from functools import cache
from pathlib import Path

from tests.releases import ROOT

PICTURES = os.environ.get("CTDBPY_PICTURES")
SCREENS = {"desktop": (1366, 768), "phone": (360, 740)}
_AXE_VERSION = "4.14.2"
_FIND_FAULTS = Path(__file__).with_name("layout_faults.js").read_text()
_RUN_AXE = """axe.run({ resultTypes: ["violations"], preload: false }).then(({ violations }) => violations
  .filter((each) => ["serious", "critical"].includes(each.impact))
  .map((each) => `${each.id}: ${each.nodes[0].html.slice(0, 120)}: ${each.nodes[0].failureSummary}`))"""


@cache
def _axe():
    folder = ROOT / ".dev"
    archive = folder / f"axe-core-{_AXE_VERSION}.tgz"
    if not archive.exists():
        folder.mkdir(exist_ok=True)
        subprocess.run(["npm", "pack", "--silent", f"axe-core@{_AXE_VERSION}"], cwd=folder, check=True)
    with tarfile.open(archive) as package:
        return package.extractfile("package/axe.min.js").read().decode()


def screen_faults(page, name):
    """The faults of the layout, and those that axe-core finds, on each screen in light and dark."""
    browser, faults = page.browser, []
    if not browser.value("'axe' in window"):
        browser.value(f"{_axe()}; null")
    for screen, size in reversed(SCREENS.items()):
        for is_dark in (True, False):
            browser.resize(*size, dark=is_dark)
            title = f"{name.replace('/', '-')}-{screen}-{'dark' if is_dark else 'light'}"
            if PICTURES:
                browser.picture(Path(PICTURES, f"{title}.png"))
            found = browser.value(_FIND_FAULTS) + browser.value(_RUN_AXE, timeout_s=120)
            faults += [f"{title}: {each}" for each in found]
    return faults


def check_screens(page, name):
    assert screen_faults(page, name) == []
