# SPDX-License-Identifier: GPL-3.0-or-later
"""Notifies caches of changed files. A watcher on each node reports; each API server merges the reports.

Source: docs/reference/changes.md.
"""
