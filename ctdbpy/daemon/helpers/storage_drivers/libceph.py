# SPDX-License-Identifier: GPL-3.0-or-later
"""Sends commands to Ceph's monitors and MDSs, through librados and libcephfs.

Ceph's own Python modules exist only for the system's Python, and a virtual environment does not see them.

Source: rados/librados.h and cephfs/libcephfs.h.
"""

from __future__ import annotations

import ctypes
import json
import os
from collections.abc import Mapping
from ctypes import byref, c_char_p, c_size_t, c_uint64, c_void_p
from typing import Any

from ctdbpy.errors import HostError


class CephError(HostError):
    """A call of Ceph's libraries has failed with the errno `number`."""

    def __init__(self, text: str, number: int) -> None:
        super().__init__(text)
        self.number = number


class CephClient:
    """A connection to a Ceph cluster. It opens no CephFS session. Several threads may use it at once."""

    def __init__(self, user: str, conf: str, settings: Mapping[str, str]) -> None:
        """Connect. conf: "" for Ceph's default files. Raises HostError."""
        try:
            self._rados, self._cephfs = ctypes.CDLL("librados.so.2"), ctypes.CDLL("libcephfs.so.2")
        except OSError as error:
            raise HostError(f"cannot load Ceph's libraries: {error}; install libcephfs2") from None
        self._cluster, self._mount = c_void_p(), c_void_p()
        rados, cluster, name = self._rados, self._cluster, f"client.{user}"
        connect = f"connect to Ceph as '{name}'"
        _check(connect, rados.rados_create2(byref(cluster), b"ceph", name.encode(), c_uint64(0)))
        try:
            path = os.fsencode(conf) or None
            _check(f"read '{conf or 'ceph.conf'}'", rados.rados_conf_read_file(cluster, path))
            for key, value in settings.items():
                _check(f"set Ceph's '{key}'", rados.rados_conf_set(cluster, key.encode(), os.fsencode(value)))
            _check(connect, rados.rados_connect(cluster))
            _check(connect, self._cephfs.ceph_create_from_rados(byref(self._mount), cluster))
            _check(connect, self._cephfs.ceph_init(self._mount))
        except HostError:
            if self._mount.value:
                self._cephfs.ceph_shutdown(self._mount)
            rados.rados_shutdown(cluster)
            raise

    def addresses(self) -> str:
        """This client's addresses, as the monitors see them."""
        text = c_char_p()
        _check("get this host's address from Ceph", self._rados.rados_getaddrs(self._cluster, byref(text)))
        try:
            return (text.value or b"").decode()
        finally:
            self._rados.rados_buffer_free(text)

    def ask_monitors(self, prefix: str, **arguments: object) -> Any:
        """Send a command to the monitors, and return the JSON of its answer. Raises HostError."""
        call, free = self._rados.rados_mon_command, self._rados.rados_buffer_free
        return _parse(_command(call, free, (self._cluster,), prefix, arguments))

    def ask_mds(self, gid: int, prefix: str, **arguments: object) -> Any:
        """The same for one MDS. If that is dead, the call may never return."""
        return _parse(self.order_mds(gid, prefix, **arguments))

    def order_mds(self, gid: int, prefix: str, **arguments: object) -> str:
        """Like `ask_mds`, for a command whose answer is plain text."""
        call, free = self._cephfs.ceph_mds_command, self._cephfs.ceph_buffer_free
        return _command(call, free, (self._mount, str(gid).encode()), prefix, arguments)


def _command(
    call: Any, free: Any, target: tuple[object, ...], prefix: str, arguments: Mapping[str, object]
) -> str:
    command = c_char_p(json.dumps({"prefix": prefix, "format": "json", **arguments}).encode())
    buffers = [(c_void_p(), c_size_t()), (c_void_p(), c_size_t())]
    outputs = [byref(each) for buffer in buffers for each in buffer]
    status = call(*target, byref(command), c_size_t(1), b"", c_size_t(0), *outputs)
    answer, text = (ctypes.string_at(data, size.value).decode(errors="replace") for data, size in buffers)
    for data, _size in buffers:
        free(data)
    if status:
        raise CephError(f"Ceph refuses '{prefix}': {text.strip() or os.strerror(abs(status))}", abs(status))
    return answer


def _parse(answer: str) -> Any:
    return json.loads(answer) if answer.strip() else None


def _check(action: str, status: int) -> None:
    if status < 0:
        raise CephError(f"cannot {action}: {os.strerror(-status)}", -status)
