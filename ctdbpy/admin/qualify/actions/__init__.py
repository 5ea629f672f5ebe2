# SPDX-License-Identifier: GPL-3.0-or-later
"""The actions that agents run on a node: small steps on files, and loops that they run concurrently.

Each public function of the modules that `agent` lists is an action. It gets the agent's state and named JSON
values, and returns a JSON value or raises OSError. Its name and its parameters are part of the protocol.
"""
