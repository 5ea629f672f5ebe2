# SPDX-License-Identifier: GPL-3.0-or-later
"""The API's services and messages (*.proto). `packaging/schema` compiles them for `ctdbpy.admin.remote`."""
