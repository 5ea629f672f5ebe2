# SPDX-License-Identifier: GPL-3.0-or-later
"""The kinds of entries, each in one module or folder, behind `core.kind.Kind`. This package does no I/O."""
