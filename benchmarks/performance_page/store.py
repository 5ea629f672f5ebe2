# SPDX-License-Identifier: GPL-3.0-or-later
"""The results that are kept: one file of JSON for each run that has succeeded."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from benchmarks.figures import Sample
from benchmarks.performance_page.errors import PageError
from benchmarks.performance_page.origin import Origin
from benchmarks.performance_page.runs import Run


@dataclass(frozen=True, slots=True)
class Result:
    arguments: str
    origin: Origin
    took_s: float
    samples: Sequence[Sample]


class Store:
    """A directory with `NAME.json` and `NAME.log` for each run."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def load(self, run: Run) -> Result | None:
        """Return a run's result; None if it has none, or one for other arguments. Raises `PageError`."""
        path = self._path(run)
        try:
            fields = json.loads(path.read_text(encoding="utf-8"))
            samples = [Sample(**each) for each in fields["samples"]]
            result = Result(fields["arguments"], Origin(**fields["origin"]), fields["took_s"], samples)
        except FileNotFoundError:
            return None
        except (ValueError, KeyError, TypeError) as error:
            raise PageError(f"cannot read '{path}': {error!r}; repeat it with --again {run.name}") from error
        return result if result.arguments == run.arguments else None

    def save(self, run: Run, result: Result) -> None:
        draft = self._path(run).with_suffix(".new")
        draft.write_text(json.dumps(asdict(result), indent=1), encoding="utf-8")
        draft.rename(self._path(run))

    def discard(self, run: Run) -> None:
        self._path(run).unlink(missing_ok=True)

    def log(self, run: Run) -> Path:
        """Return the file with the output of the run's last attempt."""
        return self._path(run).with_suffix(".log")

    def _path(self, run: Run) -> Path:
        return self.directory / f"{run.name}.json"
