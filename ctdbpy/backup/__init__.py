# SPDX-License-Identifier: GPL-3.0-or-later
"""Backups and restores: of a whole cluster in one file, also each night, and of single databases."""
