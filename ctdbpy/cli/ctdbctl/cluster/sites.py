# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl cluster sites` and `ctdbctl cluster promote`, for a cluster over several sites."""

from __future__ import annotations

import click

from ctdbpy.admin.commands.answers import Done
from ctdbpy.cli.ctdbctl.cluster.group import cluster
from ctdbpy.cli.ctdbctl.framework.commands import Answer, prints_result, yes_option
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.client import sites


@cluster.command("sites")
@prints_result
def list_sites(session: Session) -> Answer:
    """Show the sites: which is the main one, which nodes can be reached, and their RTT."""
    with session.cluster() as nodes:
        known = sites.sites_of(nodes)
    rows = [
        {
            "site": site.name,
            "role": "main" if site.is_main else "remote",
            "nodes": list(site.nodes),
            "reached": list(site.reached),
            "round_trip_ms": site.round_trip_ms,
        }
        for site in known
    ]
    return {"sites": rows}


@cluster.command("promote")
@click.argument("name", metavar="SITE")
@yes_option
@click.pass_obj
def promote(session: Session, name: str) -> None:
    """Make a remote site the main site.

    If the main site is lost permanently, make sure its nodes are off, and run this on a node of SITE. Its
    last transactions may be missing. If its nodes come back, they become remote nodes and get the databases
    of SITE. While all nodes serve, this moves the main site without data loss. Use that to fail back.
    """
    with session.cluster() as nodes:
        known = sites.sites_of(nodes)
    site = sites.find_site(known, name)
    if site.is_main:
        session.show_result(Done(f"'{site.name}' is the main site already"))
        return
    if site.reached:
        session.confirm(_warning(next(each for each in known if each.is_main), site))
    with session.cluster() as nodes:
        sites.promote(nodes, site)
    session.show_result(Done(f"'{site.name}' is the main site now"))


def _warning(main: sites.Site, site: sites.Site) -> str:
    missing = ", ".join(str(pnn) for pnn in main.nodes if pnn not in main.reached)
    if not missing:
        return f"clients will reconnect, and '{main.name}' will serve only while it reaches '{site.name}'"
    return (
        f"'{site.name}' will go on without node {missing} of '{main.name}'. Passwords, shares and ids "
        "that were changed there and did not arrive here are lost, and so are the locks of clients there. If "
        "such a node still runs, both sites serve and can damage files"
    )
