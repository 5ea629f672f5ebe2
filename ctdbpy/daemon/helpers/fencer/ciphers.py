# SPDX-License-Identifier: GPL-3.0-or-later
"""AES for IPMI, by OpenSSL. Python's own modules load the same library, but do not offer ciphers."""

from __future__ import annotations

import ctypes
from typing import Final

from ctdbpy.errors import HostError

BLOCK_BYTES: Final = 16
_LIBRARY: Final = "libcrypto.so.3"


class AesCbc:
    """AES-128 in CBC mode, without padding. Keeps its working memory, so that later calls need none."""

    def __init__(self) -> None:
        """Load the library. Raises HostError."""
        try:
            library = ctypes.CDLL(_LIBRARY)
        except OSError as error:
            raise HostError(f"cannot encrypt for IPMI: {error}; install OpenSSL 3 (libssl3)") from None
        pointer, number, data = ctypes.c_void_p, ctypes.c_int, ctypes.c_char_p
        for name, result, arguments in (
            ("EVP_CIPHER_CTX_new", pointer, []),
            ("EVP_aes_128_cbc", pointer, []),
            ("EVP_CipherInit_ex", number, [pointer, pointer, pointer, data, data, number]),
            ("EVP_CIPHER_CTX_set_padding", number, [pointer, number]),
            ("EVP_CipherUpdate", number, [pointer, data, ctypes.POINTER(number), data, number]),
        ):
            function = getattr(library, name)
            function.restype, function.argtypes = result, arguments
        self._library = library
        self._cipher = library.EVP_aes_128_cbc()
        self._context = library.EVP_CIPHER_CTX_new()

    def encrypt(self, key: bytes, iv: bytes, text: bytes) -> bytes:
        """Encrypt whole blocks."""
        return self._run(key, iv, text, 1)

    def decrypt(self, key: bytes, iv: bytes, text: bytes) -> bytes:
        """Decrypt whole blocks."""
        return self._run(key, iv, text, 0)

    def _run(self, key: bytes, iv: bytes, text: bytes, encrypts: int) -> bytes:
        assert len(key) == len(iv) == BLOCK_BYTES and len(text) % BLOCK_BYTES == 0
        result = ctypes.create_string_buffer(len(text) + BLOCK_BYTES)
        size = ctypes.c_int()
        succeeded = (
            self._library.EVP_CipherInit_ex(self._context, self._cipher, None, key, iv, encrypts)
            and self._library.EVP_CIPHER_CTX_set_padding(self._context, 0)
            and self._library.EVP_CipherUpdate(self._context, result, ctypes.byref(size), text, len(text))
        )
        if not succeeded:
            raise HostError("cannot encrypt for IPMI: OpenSSL refuses AES-128-CBC")
        return result.raw[: size.value]
