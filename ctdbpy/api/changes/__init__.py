# SPDX-License-Identifier: GPL-3.0-or-later
"""Tells caches which files have changed: watchers on all nodes report, and each API streams their sum.

Source: docs/changes.md.
"""
