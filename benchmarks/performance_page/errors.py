# SPDX-License-Identifier: GPL-3.0-or-later
"""The error of `./dev bench page`."""

from __future__ import annotations


class PageError(Exception):
    """Why a run has no result, or why the page cannot be written. The text is for the user."""
