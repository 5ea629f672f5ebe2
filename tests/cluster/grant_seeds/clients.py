# SPDX-License-Identifier: GPL-3.0-or-later
"""One user's SMB or NFS client. Each operation returns whether the server has allowed it."""

from __future__ import annotations

import errno
import struct
from contextlib import suppress
from copy import copy

from impacket import nt_errors

from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.nfs import Nfs3Mount, NfsError
from ctdbpy.lab.clients.nfs.transport import uints
from ctdbpy.lab.services import PASSWORD
from ctdbpy.wire.xdr import opaque

#: Any other error is no answer about access, and fails the test.
_SMB_REFUSALS = {nt_errors.STATUS_ACCESS_DENIED, nt_errors.STATUS_MEDIA_WRITE_PROTECTED}
_NFS_REFUSALS = {errno.EACCES, errno.EPERM}
#: Source: [MS-FSCC] 2.4, and RFC 1813.
_BASIC_INFORMATION, _RENAME_INFORMATION, _WRITE_ATTRIBUTES, _HIDDEN = 4, 10, 0x100, 0x2
_MKDIR, _REMOVE, _RENAME = 9, 12, 14
#: A security descriptor with an empty DACL.
_EMPTY_ACL = struct.pack("<BxH12xIBxHH2x", 1, 0x8004, 20, 2, 8, 0)


class SmbClient:
    protocol = "SMB"

    def __init__(self, bed, login, share):
        self._session = None
        with suppress(smb.SmbError), bed.lab.network("c0"):
            self._session = smb.SmbConnection(bed.addresses[0], share, login, PASSWORD)

    def close(self):
        if self._session:
            self._session.close()

    def list(self, path):
        return self._use(path, smb.READ_DATA, lambda handle: smb.list_directory(handle, first=True))

    def read(self, path):
        return self._use(path, smb.READ_DATA, lambda handle: smb.read(handle, 0, 1))

    def write(self, path):
        return self._use(path, smb.WRITE_DATA, lambda handle: smb.write(handle, 0, b"x"))

    def create(self, path):
        return self._use(path, smb.WRITE_DATA, lambda handle: smb.write(handle, 0, b"x"), smb.CREATE_NEW)

    def mkdir(self, path):
        return self._use(path, smb.READ_ATTRIBUTES, None, smb.CREATE_NEW, smb.DIRECTORY)

    def delete(self, path):
        """smbd may still fail when it closes the file, so look whether that is gone."""
        return self._use(path, smb.DELETE, None, options=smb.DELETE_ON_CLOSE)

    def rename(self, path, new):
        name = _backslashed(new).encode("utf-16-le")
        data = struct.pack("<16xI", len(name)) + name
        return self._use(path, smb.DELETE, lambda handle: _set_info(handle, _RENAME_INFORMATION, data))

    def hide(self, path):
        data = struct.pack("<32xI4x", _HIDDEN)
        return self._use(path, _WRITE_ATTRIBUTES, lambda handle: _set_info(handle, _BASIC_INFORMATION, data))

    def empty_acl(self, path):
        return self._use(path, smb.WRITE_DAC, lambda handle: smb.set_acl(handle, _EMPTY_ACL))

    def _use(self, path, access, request, disposition=smb.OPEN, options=0):
        if self._session is None:
            return False
        call = self._session.call
        try:
            handle = call(smb.create(_backslashed(path), access, disposition, options)).handle
            try:
                if request:
                    call(request(handle))
            finally:
                call(smb.close(handle))
        except smb.SmbError as error:
            if error.status not in _SMB_REFUSALS:
                raise
            return False
        return True


class NfsClient:
    """umask: as that of the user's shell."""

    protocol = "NFS"

    def __init__(self, machine, address, export, folder, caller, umask=0o022):
        self._mount = _Mount(copy(machine), address, export, caller=caller)
        self._folder, self._umask = folder, umask

    def close(self):
        self._mount.unmount()

    def list(self, path):
        return self._use(self._mount.check_listing, path)

    def read(self, path):
        return self._use(lambda name: self._mount.read(self._mount.look_up(name), 0, 1), path)

    def write(self, path):
        return self._use(lambda name: self._mount.write(self._mount.look_up(name), 0, b"x"), path)

    def create(self, path):
        def create(name):
            file = self._mount.open(name, mode=0o666 & ~self._umask)
            self._mount.write(file, 0, b"x")
            self._mount.close(file)

        return self._use(create, path)

    def mkdir(self, path):
        return self._use(lambda name: self._mount.mkdir(name, 0o777 & ~self._umask), path)

    def delete(self, path):
        return self._use(self._mount.remove, path)

    def rename(self, path, new):
        return self._use(lambda name: self._mount.rename(name, f"{self._folder}/{new}"), path)

    def _use(self, operation, path):
        try:
            operation(f"{self._folder}/{path}".rstrip("/"))
        except NfsError as error:
            if error.status not in _NFS_REFUSALS:
                raise
            return False
        return True


class _Mount(Nfs3Mount):
    def mkdir(self, name, mode):
        self._request(self._nfs, _MKDIR, self._place(name) + uints(True, mode, 0, 0, 0, 0, 0))

    def remove(self, name):
        self._request(self._nfs, _REMOVE, self._place(name))

    def rename(self, name, new):
        self._request(self._nfs, _RENAME, self._place(name) + self._place(new))

    def _place(self, name):
        directory, _, last = name.rpartition("/")
        return opaque(self.look_up(directory).handle) + opaque(last.encode())


def _set_info(handle, kind, data):
    head = struct.pack("<HBBIH6x16s", 33, 1, kind, len(data), 96, handle)
    return smb.SmbCommand.SET_INFO, head + data


def _backslashed(path):
    return path.replace("/", "\\")
