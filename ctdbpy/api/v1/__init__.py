# SPDX-License-Identifier: GPL-3.0-or-later
"""The API's services and messages. `packaging/schema` generates all *.proto files except changes.proto."""
