# SPDX-License-Identifier: GPL-3.0-or-later
"""13.per_ip_routing: packets from a public address use routes of their own."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.unit.runtime.stand import Ended, Stand

pytestmark = pytest.mark.release

#: A stub of `ip` with rules and routes in files. It supports only the commands that the script needs.
_IP = """
case $* in
    "-json -4 rule show") cat {rules} ;;
    *"route show table "*) [ -e {tables}/${{6}} ] && echo '[{{"dst":"x"}},{{"dst":"y"}}]' ;;
    *"rule del"*) exit 2 ;;
    *"route replace"*) for table; do :; done; touch {tables}/$table ;;
    *"route flush table "*) rm -f {tables}/${{5}} ;;
esac
"""


class Routing(Stand):
    """Two public addresses, which may be on this host."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.tables = directory / "tables"
        self.tables.mkdir()
        self.rules = directory / "rules"
        self.rules.write_text("[]")
        self.program("ip", _IP.format(rules=self.rules, tables=self.tables))
        self.rt_tables = directory / "sys" / "iproute2" / "rt_tables"
        self.conf = self.base / "policy_routing"
        self.conf.write_text(
            "# who goes where\n10.0.0.1 0.0.0.0/0 10.0.0.254\n10.0.0.1 10.0.0.0/24\nfd00::1 ::/0 fd00::fe\n"
        )
        (self.base / "public_addresses").write_text("10.0.0.1/24 eth0\n10.0.0.2/24 eth0\n")
        self.options = {
            "CTDB_PER_IP_ROUTING_CONF": str(self.conf),
            "CTDB_PER_IP_ROUTING_RULE_PREF": "100",
            "CTDB_PER_IP_ROUTING_TABLE_ID_LOW": "1000",
            "CTDB_PER_IP_ROUTING_TABLE_ID_HIGH": "1002",
        }
        self.hosts()

    def hosts(self, *addresses: str) -> None:
        """Set the tool's answer about addresses."""
        lines = [f"|{address}|0|eth0|eth0|eth0|" for address in addresses]
        lines.append("|10.0.0.9|1||eth0|eth0|")
        text = "\n".join(
            ["|Public IP|Node|ActiveInterfaces|AvailableInterfaces|ConfiguredInterfaces|", *lines]
        )
        self.program("ctdb", f"echo '{text}'")

    def has_rules(self, *addresses: str) -> None:
        """Set the answer of `ip` about rules."""
        rules = [f'{{"priority":100,"src":"{address}","table":"ctdb.{address}"}}' for address in addresses]
        self.rules.write_text(
            f'[{{"priority":0,"src":"all","table":"local"}},{",".join(rules)}]'.replace(",]", "]")
        )

    def event(self, *words: str, **options: str) -> Ended:
        return self.run("13.per_ip_routing", *words, **(self.options | options))

    def deeds(self) -> list[str]:
        """All commands that change something."""
        return [call for call in self.calls("ip") if "show" not in call]


@pytest.fixture
def stand(tmp_path: Path) -> Routing:
    return Routing(tmp_path)


_GONE = ["ip -4 rule del from {0} pref 100", "ip -4 route flush table ctdb.{0}"]


def gone(address: str) -> list[str]:
    return [line.format(address) for line in _GONE]


def put(interface: str = "eth0") -> list[str]:
    return [
        *gone("10.0.0.1"),
        "ip -4 rule add from 10.0.0.1 pref 100 table ctdb.10.0.0.1 protocol kernel",
        f"ip -4 route replace 10.0.0.0/24 dev {interface} protocol kernel table ctdb.10.0.0.1",
        f"ip -4 route replace 0.0.0.0/0 via 10.0.0.254 dev {interface} protocol kernel table ctdb.10.0.0.1",
    ]


def test_without_a_configuration_nothing_happens(stand: Routing) -> None:
    for words in ("startup", "takeip eth0 10.0.0.1 24", "ipreallocated", "shutdown"):
        assert stand.run("13.per_ip_routing", *words.split()) == Ended(0, "")
    assert stand.calls() == []


def test_a_new_address_gets_its_table(stand: Routing) -> None:
    assert stand.event("takeip", "eth0", "10.0.0.1", "24") == Ended(0, "")
    # The route of the link first: without it a gateway is unreachable.
    assert stand.deeds() == put()
    assert stand.rt_tables.read_text() == "1000\tctdb.10.0.0.1\n"


def test_an_address_that_is_not_configured_is_ignored(stand: Routing) -> None:
    assert stand.event("takeip", "eth0", "10.0.0.2", "24") == Ended(0, "")
    assert stand.deeds() == []


def test_an_ipv6_address_is_routed_too(stand: Routing) -> None:
    assert stand.event("takeip", "eth0", "fd00::1", "64") == Ended(0, "")
    assert (
        "ip -6 route replace ::/0 via fd00::fe dev eth0 protocol kernel table ctdb.fd00::1" in stand.deeds()
    )


def test_an_address_that_changes_its_interface_is_routed_there(stand: Routing) -> None:
    assert stand.event("updateip", "eth0", "eth1", "10.0.0.1", "24") == Ended(0, "")
    assert stand.deeds() == put("eth1")


def test_the_rule_of_an_address_is_removed_with_it(stand: Routing) -> None:
    assert stand.event("releaseip", "eth0", "10.0.0.1", "24") == Ended(0, "")
    assert stand.deeds() == gone("10.0.0.1")


def test_missing_rules_are_added_and_extra_ones_removed(stand: Routing) -> None:
    stand.hosts("10.0.0.1", "10.0.0.2")
    stand.has_rules("10.0.0.7")
    assert stand.event("ipreallocated") == Ended(
        0, "address 10.0.0.7 is not on this node: its rule and routes are removed\n"
    )
    assert stand.deeds() == [*gone("10.0.0.7"), *put()]
    stand.has_rules("10.0.0.1")
    assert stand.event("ipreallocated") == Ended(0, "")
    assert stand.deeds() == []
    assert stand.event("reconfigure") == Ended(0, "")
    assert stand.deeds() == put()


def test_routes_can_be_derived_from_the_link(stand: Routing) -> None:
    done = stand.event("takeip", "eth0", "10.0.0.2", "24", CTDB_PER_IP_ROUTING_CONF="__auto_link_local__")
    assert done == Ended(0, "")
    assert stand.deeds()[-1] == "ip -4 route replace 10.0.0.0/24 dev eth0 protocol kernel table ctdb.10.0.0.2"


def test_startup_and_shutdown_leave_no_rule(stand: Routing) -> None:
    stand.has_rules("10.0.0.1", "10.0.0.7")
    assert stand.event("startup") == Ended(0, "")
    calls = stand.calls()
    assert sorted(call for call in calls if "rule del" in call) == [
        "ip -4 rule del from 10.0.0.1 pref 100",
        "ip -4 rule del from 10.0.0.7 pref 100",
    ]
    assert calls[-1] == "sysctl -q -w net/ipv4/conf/all/arp_filter=1"
    stand.rt_tables.parent.mkdir(parents=True)
    stand.rt_tables.write_text("# names\n255\tlocal\n1000\tctdb.10.0.0.1\n1001 mine\n")
    assert stand.event("shutdown") == Ended(0, "")
    # Entries of other programs stay, even in our range.
    assert stand.rt_tables.read_text() == "# names\n255\tlocal\n1001 mine\n"


def test_existing_tables_are_reused_and_new_ones_get_free_numbers(stand: Routing) -> None:
    stand.rt_tables.parent.mkdir(parents=True)
    stand.rt_tables.write_text("# names\n1000 mine\n1001\tctdb.10.0.0.1\n")
    for address in ("10.0.0.1", "10.0.0.2"):
        auto = {"CTDB_PER_IP_ROUTING_CONF": "__auto_link_local__"}
        assert stand.event("takeip", "eth0", address, "24", **auto) == Ended(0, "")
    assert stand.rt_tables.read_text() == "# names\n1000 mine\n1001\tctdb.10.0.0.1\n1002\tctdb.10.0.0.2\n"
    (stand.base / "public_addresses").write_text("10.0.0.3/24 eth0\n")
    done = stand.event("takeip", "eth0", "10.0.0.3", "24", **auto)
    assert done == Ended(
        1,
        "cannot route for address '10.0.0.3': "
        f"all tables from 1000 to 1002 are taken in '{stand.rt_tables}'\n",
    )


def test_a_table_outside_the_range_gets_a_new_number(stand: Routing) -> None:
    stand.rt_tables.parent.mkdir(parents=True)
    stand.rt_tables.write_text("7\tctdb.10.0.0.1\n")
    assert stand.event("takeip", "eth0", "10.0.0.1", "24") == Ended(0, "")
    assert stand.rt_tables.read_text() == "1000\tctdb.10.0.0.1\n"


def test_a_route_that_cannot_be_set_fails_the_event_unless_its_interface_is_down(stand: Routing) -> None:
    refusal = 'case $* in *"route replace"*) echo "no such gateway" >&2; exit 2 ;; *del*) exit 2 ;; esac'
    stand.program("ip", refusal)
    assert stand.event("takeip", "eth0", "10.0.0.1", "24") == Ended(0, "")
    stand.program("ip", refusal + """; echo '[{"ifname":"eth0"}]'""")
    done = stand.event("takeip", "eth0", "10.0.0.1", "24")
    assert done.status == 1
    assert done.said.endswith(": exit status 2: no such gateway\n")


@pytest.mark.parametrize(
    ("option", "value"),
    [
        ("CTDB_PER_IP_ROUTING_RULE_PREF", ""),
        ("CTDB_PER_IP_ROUTING_RULE_PREF", "32766"),
        ("CTDB_PER_IP_ROUTING_TABLE_ID_LOW", "1002"),
        ("CTDB_PER_IP_ROUTING_TABLE_ID_LOW", "200"),
        ("CTDB_PER_IP_ROUTING_TABLE_ID_HIGH", "many"),
    ],
)
def test_a_broken_option_gives_one_clear_line(stand: Routing, option: str, value: str) -> None:
    done = stand.event("startup", **{option: value})
    assert done.status == 1
    assert re.fullmatch(rf"cannot use {option}='{value}' of '.*/script.options': .*\n", done.said)


def test_a_wrong_line_of_the_configuration_is_reported(stand: Routing) -> None:
    for line in (
        "10.0.0.1",
        "10.0.0.1 10.0.0.0/24 gateway",
        "10.0.0.1 10.0.0.0/24 10.0.0.2 more",
        "x 10.0.0.0/24",
    ):
        stand.conf.write_text(f"\n{line}\n")
        done = stand.event("ipreallocated")
        assert done == Ended(
            1, f"cannot use line 2 of '{stand.conf}': '{line}' is no 'ADDRESS NETWORK/BITS [GATEWAY]'\n"
        )
    done = stand.event("startup", CTDB_PER_IP_ROUTING_CONF="/no/such")
    assert done == Ended(1, "cannot read CTDB_PER_IP_ROUTING_CONF='/no/such': No such file or directory\n")
