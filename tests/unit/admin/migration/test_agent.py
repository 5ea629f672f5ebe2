# SPDX-License-Identifier: GPL-3.0-or-later
"""The agent's changes to ctdb.conf. tests/cluster/test_migrate.py has whole migrations."""

from __future__ import annotations

from ctdbpy.admin.migration import agent
from ctdbpy.config.schema.settings import load_ctdb_conf


def test_a_file_that_nodes_share_gets_the_storage_driver_once_and_loses_it_on_the_way_back(
    tmp_path, monkeypatch
):
    conf, before = tmp_path / "ctdb.conf", "[cluster]\n\tcluster lock = /cluster/lock"
    conf.write_text(before)
    monkeypatch.setattr(agent, "_CONF", conf)
    monkeypatch.setattr(agent, "_OWN_CONF", tmp_path / "ctdbpy.conf")
    for node in ("n0", "n1"):
        (tmp_path / node).mkdir()
        monkeypatch.chdir(tmp_path / node)
        agent.set_storage_driver("cephfs fs=nas")
        assert conf.read_text() == f"{before}\n[cluster]\n\tstorage driver = cephfs fs=nas\n"
    for node in ("n0", "n1"):
        monkeypatch.chdir(tmp_path / node)
        agent.unset_storage_driver()
        assert conf.read_text() == before


def test_the_storage_driver_stays_out_of_a_file_that_pacemakers_agent_rewrites(tmp_path, monkeypatch):
    conf, own, before = tmp_path / "ctdb.conf", tmp_path / "ctdbpy.conf", "# CTDB-RA: Auto-generated\n"
    conf.write_text(before)
    monkeypatch.setattr(agent, "_CONF", conf)
    monkeypatch.setattr(agent, "_OWN_CONF", own)
    monkeypatch.chdir(tmp_path)
    agent.set_storage_driver("cephfs")
    assert conf.read_text() == before
    assert load_ctdb_conf(conf)[0].storage_driver == "cephfs"
    agent.unset_storage_driver()
    assert load_ctdb_conf(conf)[0].storage_driver is None
