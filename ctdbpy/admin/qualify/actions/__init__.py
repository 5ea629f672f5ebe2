# SPDX-License-Identifier: GPL-3.0-or-later
"""The actions that agents run on a node: small steps on files, and loops that they run concurrently.

Each module lists its actions in ACTIONS, by name. An action gets the agent's state and named JSON values, and
returns a JSON value. It raises OSError on failure. The names of actions and their parameters are part of the
protocol.
"""
