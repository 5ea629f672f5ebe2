# SPDX-License-Identifier: GPL-3.0-or-later
# Byte offsets of packet fields. Structs would not work, because packets arrive at any alignment.
# Source: docs/reference 5.3.

cdef enum:
    # The header of every packet. Its length is at 0.
    AT_MAGIC = 4
    AT_VERSION = 8
    AT_GENERATION = 12
    AT_OPERATION = 16
    AT_DESTNODE = 20
    AT_SRCNODE = 24
    AT_REQID = 28
    AT_BODY = 32
    # REQ_CALL
    AT_CALL_FLAGS = 32
    AT_CALL_DB_ID = 36
    AT_CALL_ID = 40
    AT_CALL_HOPCOUNT = 44
    AT_CALL_KEYLEN = 48
    AT_CALL_DATALEN = 52
    # REPLY_CALL and REPLY_ERROR; REPLY_CONTROL also has the last two
    AT_REPLY_STATUS = 32
    AT_REPLY_DATALEN = 36
    AT_REPLY_ERRORLEN = 40
    AT_REPLY_DATA = 44
    # REQ_DMASTER. REPLY_DMASTER has no new dmaster, so its lengths come earlier.
    AT_DMASTER_DB_ID = 32
    AT_DMASTER_OLD = 36
    AT_DMASTER_RSN = 40
    AT_DMASTER_NEW = 48
    AT_DMASTER_KEYLEN = 52
    AT_DMASTER_DATALEN = 56
    AT_REPLY_DMASTER_KEYLEN = 48
    AT_REPLY_DMASTER_DATALEN = 52
    # REQ_MESSAGE
    AT_MESSAGE_SRVID = 32
    AT_MESSAGE_DATALEN = 40
    # REQ_CONTROL
    AT_CONTROL_OPCODE = 32
    AT_CONTROL_PAD = 36
    AT_CONTROL_SRVID = 40
    AT_CONTROL_CLIENT_ID = 48
    AT_CONTROL_FLAGS = 52
    AT_CONTROL_DATALEN = 56
    # REQ_KEEPALIVE
    AT_KEEPALIVE_VERSION = 32
    AT_KEEPALIVE_UPTIME = 36
    # REQ_TUNNEL
    AT_TUNNEL_ID = 32
    AT_TUNNEL_DATALEN = 44
    # Internal packet that reports the result of revoking read-only copies
    AT_REVOKED_DB_ID = 32
    AT_REVOKED_SUCCEEDED = 36
    AT_REVOKED_KEYLEN = 40
