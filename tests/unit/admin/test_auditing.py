# SPDX-License-Identifier: GPL-3.0-or-later
"""Commands whose change lies in no store are in the audit trail, too."""

from __future__ import annotations

from ctdbpy.admin.commands import addresses, auditing, databases
from ctdbpy.admin.commands.definition import DEFINITIONS, REQUIRED, given_arguments, parameters_of
from ctdbpy.admin.commands.table import COMMANDS
from ctdbpy.nas.audit.model import Record

#: What they change records itself.
STORED = {
    "Addresses.Create",
    "Addresses.Destroy",
    "Configuration.Apply",
    "Nodes.Drain",
    "Nodes.Resume",
    "Nodes.Remove",
}
#: The daemons report these as events. A commit could delay them when they are needed most.
EVENTS = {
    "Cluster.Recover",
    *(
        f"Nodes.{each}"
        for each in ("Disable", "Enable", "Stop", "Continue", "Ban", "Unban", "Shutdown", "ConfirmOff")
    ),
}
#: Programs call these often, or they leave nothing that lasts.
UNRECORDED = {
    *(f"Addresses.{each}" for each in ("Announce", "ConnectionAdd", "ConnectionDelete")),
    *(f"Databases.{each}" for each in ("Put", "Push", "Attach", "Vacuum", "Freeze", "Thaw")),
}


def test_each_change_of_the_cluster_is_recorded_or_has_a_reason():
    services = ("Addresses", "Clients", "Cluster", "Configuration", "Databases", "Nodes", "Scripts")
    definitions = [DEFINITIONS[each] for service in services for each in COMMANDS[service]]
    unaudited = {f"{each.service}.{each.method}" for each in definitions if each.is_change and not each.audit}
    assert unaudited == STORED | EVENTS | UNRECORDED


def test_each_entry_is_named_by_required_arguments():
    for command, definition in DEFINITIONS.items():
        if definition.audit:
            arguments = {each.name: "x" for each in parameters_of(command) if each.default is REQUIRED}
            assert "/" in auditing.describe(definition.audit, arguments, "done").key


def test_a_record_has_the_options_that_were_given_and_no_secret():
    def text(command, **arguments):
        change = auditing.describe(DEFINITIONS[command].audit, given_arguments(command, arguments), "done")
        return Record(1, 1, 0, "anna", "the web UI", change).text

    moved = text(addresses.move, address="192.0.2.9", node=0, now=False)
    assert moved == "address '192.0.2.9' moved by 'anna' with the web UI: node '0'; done"
    assert "secret" not in text(databases.load, database="a.tdb", records=("secret",))
