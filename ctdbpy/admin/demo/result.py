# SPDX-License-Identifier: GPL-3.0-or-later
"""The verdict of a demo. It fails only if the product is wrong, not because the machine is slow."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

#: Windows gives up on a server after this time.
CLIENT_TIMEOUT_S: Final = 60.0


@dataclass(slots=True)
class DemoResult:
    """The results, as rows of (label, value, passed). `waits_s`: the clients' waits among them, by label."""

    rows: list[tuple[str, str, bool | None]] = field(default_factory=list)
    waits_s: dict[str, float] = field(default_factory=dict)

    def add(self, label: str, value: str, passed: bool | None = None) -> None:
        """Add a check, or without `passed` a fact."""
        self.rows.append((label, value, passed))

    def add_wait(self, label: str, wait_s: float) -> None:
        """Add a client's wait. It fails the demo if a real client would have given up."""
        self.waits_s[label] = wait_s
        if wait_s <= CLIENT_TIMEOUT_S:
            self.add(label, f"{wait_s:.2f} s", passed=True)
        else:
            self.add(label, f"{wait_s:.2f} s; clients give up after {CLIENT_TIMEOUT_S:g} s", passed=False)

    @property
    def passed(self) -> bool:
        return all(passed is not False for _, _, passed in self.rows)
