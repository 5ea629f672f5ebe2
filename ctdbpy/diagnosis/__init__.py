# SPDX-License-Identifier: GPL-3.0-or-later
"""What is wrong, and what may go wrong: the verdict, checks, risks and support bundles."""
