# SPDX-License-Identifier: GPL-3.0-or-later
"""The API's clients, and what they share with its server: messages and credentials.

`ctdbpy.api.client` is the public entry point. `ctdbctl --api` uses this package, too.
"""
