# SPDX-License-Identifier: GPL-3.0-or-later
"""What all kinds of entries build on. This package knows no kind, and does no I/O."""
