# SPDX-License-Identifier: GPL-3.0-or-later
"""Numbers of ioctl requests, from the kernel's headers. They differ between architectures."""

cdef extern from "<linux/watchdog.h>":
    const unsigned long _WDIOC_GETTIMEOUT "WDIOC_GETTIMEOUT"
    const unsigned long _WDIOC_SETTIMEOUT "WDIOC_SETTIMEOUT"
    const unsigned long _WDIOC_GETPRETIMEOUT "WDIOC_GETPRETIMEOUT"
    const unsigned long _WDIOC_SETPRETIMEOUT "WDIOC_SETPRETIMEOUT"

WDIOC_GETTIMEOUT = _WDIOC_GETTIMEOUT
WDIOC_SETTIMEOUT = _WDIOC_SETTIMEOUT
WDIOC_GETPRETIMEOUT = _WDIOC_GETPRETIMEOUT
WDIOC_SETPRETIMEOUT = _WDIOC_SETPRETIMEOUT
