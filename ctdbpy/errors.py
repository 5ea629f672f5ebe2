# SPDX-License-Identifier: GPL-3.0-or-later
"""The exception tree: every error that ctdbpy raises on purpose.

    CtdbpyError
    ├── ProtocolError      bytes that are not a valid packet, structure or reply
    ├── ConfigError        a file or setting an administrator has to fix
    ├── StoreError         a TDB file that cannot be opened, read or written
    ├── HostError          the machine refused: socket, process, address, privilege
    │   └── ProgramError   another program has failed, cannot be started, or does not end in time
    ├── ClientError        the daemon refused a request, or cannot be reached
    │   ├── InvalidArgument  an argument is wrong, whatever the state of the cluster
    │   ├── NeedsForce     the command would do harm, and was not forced
    │   └── NotFound       the node, address or other object that a request names does not exist
    ├── ServiceError       a service is unhealthy, or an event script cannot do what an event asks
    │   └── CheckError     the script's own options, files or tools are at fault, not the service
    └── LabError           the cluster of namespaces could not be built or driven

Messages read `cannot <verb> <what>: <reason>`, with values quoted.
"""

from __future__ import annotations

from typing import Final

#: An error text has one of these if a node's own disk is full or read-only. Between nodes an error is only a
#: text, so this is how the leader knows that a retry would fail as well.
NO_SPACE: Final = "no space left on"
READ_ONLY: Final = "is mounted read-only"


class CtdbpyError(Exception):
    """Base of every error that ctdbpy raises on purpose."""


class ProtocolError(CtdbpyError):
    """Bytes from a socket do not decode; the message says which field and why."""


class ConfigError(CtdbpyError):
    """A configuration file or setting is wrong; the message names file and line."""


class StoreError(CtdbpyError):
    """A TDB file cannot be opened, read or written."""


class HostError(CtdbpyError):
    """The operating system refused something the daemon needs."""


class ProgramError(HostError):
    """Another program has failed. `reason` is the part of the message that says why."""

    def __init__(self, what: str, reason: str) -> None:
        super().__init__(f"{what}: {reason}")
        self.reason = reason


class ProgramNotStarted(ProgramError):
    """A program is missing, or cannot be executed."""

    def __init__(self, program: str, error: OSError) -> None:
        super().__init__(f"cannot run '{program}'", str(error.strerror))
        self.errno = error.errno


class ProgramTimeout(ProgramError):
    """A program did not end in time, and was killed."""


class ClientError(CtdbpyError):
    """A daemon refused a request or cannot be reached."""


class InvalidArgument(ClientError):
    """An argument is wrong, whatever the state of the cluster."""


class NotFound(ClientError):
    """The node, address or other object that a request names does not exist."""


class NeedsForce(ClientError):
    """A command refuses to do what would cost clients their service or their data, unless it is forced."""

    def __init__(self, reason: str, purpose: str) -> None:
        super().__init__(f"{reason}; use --force {purpose}")
        self.reason, self.purpose = reason, purpose


class ServiceError(CtdbpyError):
    """A service is unhealthy, or cannot be started, stopped or moved; the message is the event's output."""


class CheckError(ServiceError):
    """An event script cannot use its own options, files or tools. That says nothing about the service."""


class LabError(CtdbpyError):
    """The lab cluster cannot be built, driven or taken down."""
