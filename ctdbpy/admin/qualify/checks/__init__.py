# SPDX-License-Identifier: GPL-3.0-or-later
"""The tests, by subject. Each module lists its tests in TESTS, and `table` puts them in order."""
