# SPDX-License-Identifier: GPL-3.0-or-later
"""Problems as data: a stable code with its facts. Words are made last, for people, and nothing parses them.

    condition   the value, and the type of a catalogue entry
    codes       the catalogue: level, words and repair for each code
    encoding    conditions between processes and nodes

Source: docs/internals/conditions.md.
"""
