# SPDX-License-Identifier: GPL-3.0-or-later
"""What a domain says of the names in Samba's lists of users."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Final

#: That of a user or a group of a domain. Those of the domain 0-0-0 only describe a login.
DOMAIN_SID: Final = re.compile(r"S-1-5-21(?!-0-0-0-)(-[0-9]+){4}")


@dataclass(slots=True)
class KnownAccounts:
    """The answers of one lookup. Local users and groups are not among them.

    Attributes:
        sids: By entry in lower case, the account that it names now.
        names: By SID, the present name of each account that exists, with `@` for a group.
        unknown: The entries that should name an account of a domain, but name none.
        error: Why nothing was looked up.
    """

    sids: dict[str, str] = field(default_factory=dict)
    names: dict[str, str] = field(default_factory=dict)
    unknown: list[str] = field(default_factory=list)
    error: str = ""
