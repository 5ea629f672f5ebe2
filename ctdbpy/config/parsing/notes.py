# SPDX-License-Identifier: GPL-3.0-or-later
"""The kinds of warnings about a configuration. Any other warning is a plain `str`."""

from __future__ import annotations


class Ignored(str):
    """A warning about a line or a file that has no effect. The daemon starts, but `config check` fails."""

    __slots__ = ()
