# SPDX-License-Identifier: GPL-3.0-or-later
"""The steps that agents run on a node: single calls on files, and loops that they run concurrently.

Each public function of the modules that `agent` lists is a step. It gets the agent's state and named JSON
values, and returns a JSON value or raises OSError. Its name and its parameters are part of the protocol.
"""
