# SPDX-License-Identifier: GPL-3.0-or-later
"""The API and the web UI's login on a node that is drained, or cut off from the majority."""

from __future__ import annotations

import json
import sys

import grpc
import pytest

from ctdbpy.admin.remote.credentials import Credentials
from ctdbpy.admin.remote.messages import new_message
from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster

ADDRESS = "10.78.0.201"
#: Logs in, asks for an action, and prints both statuses.
BROWSER = """
import http.client, json, ssl, sys
host, token, ca = sys.argv[1:]
context = ssl.create_default_context(cadata=ca)
context.verify_flags |= ssl.VERIFY_X509_STRICT
context.set_alpn_protocols(["h2", "http/1.1"])
connection = http.client.HTTPSConnection(host, 4380, context=context)
headers = {"Content-Type": "application/json"}
connection.request("POST", "/login", json.dumps({"token": token}), headers)
login = connection.getresponse()
headers |= {"Cookie": login.getheader("Set-Cookie").split(";")[0], "X-Ctdbpy-Key": json.load(login)["key"]}
connection.request("POST", "/act", json.dumps({"id": "0" * 16, "action": "distribute"}), headers)
print(login.status, connection.getresponse().status)
"""


class Stage:
    def __init__(self, lab):
        self.lab, self.apis = lab, {}
        self.browser_ca = json.loads(self.ctdbctl("n0", "--json api browser-ca"))

    def restart_api(self, host):
        if host in self.apis:
            self.apis[host].kill()
        log = self.lab.path(host, "/var/log/ctdb/api.log")
        log.write_text("")
        program = [sys.executable, "-P", "-m", "ctdbpy.api.server", "--listen", self.lab.address(host)]
        self.apis[host] = self.lab.spawn(host, program, log)
        wait_until("the API listens", lambda: "with TLS" in log.read_text(), timeout_s=60)

    def ctdbctl(self, host, line):
        result = self.lab.ctdbctl(host, *line.split(), timeout_s=150)
        print(host, line, result.stdout[:600], result.stderr)
        return result.stdout + result.stderr

    def grant(self, name):
        file = f"/tmp/{name}.pem"
        self.ctdbctl("n0", f"api grant {name} --role operate --token -o {file}")
        self.lab.path("c0", file).write_text(self.lab.path("n0", file).read_text())

    def remote(self, name, hosts, line):
        addresses = ",".join(map(self.lab.address, hosts.split(",")))
        return self.ctdbctl("c0", f"--api {addresses} --credentials /tmp/{name}.pem {line}")

    def browse(self, name, host):
        credentials = Credentials.read(self.lab.path("c0", f"/tmp/{name}.pem"))
        argv = [
            sys.executable,
            "-c",
            BROWSER,
            self.lab.address(host),
            credentials.token,
            self.browser_ca["certificate"],
        ]
        return self.lab.run("c0", argv, timeout_s=60).stdout.split()


@pytest.fixture
def stage():
    with Lab(nodes=3, clients=1) as lab:
        cluster = Cluster(lab, "ctdbpy", public_addresses=[f"{ADDRESS}/24"], patient=True)
        cluster.configure()
        cluster.up()
        stage = Stage(lab)
        stage.grant("alice")
        yield stage


@pytest.mark.long
def test_a_drained_node_follows_the_grants_and_is_resumed_through_its_own_api(stage):
    names = stage.browser_ca["valid_for"]
    assert {"n2", f"{ADDRESS}/32"} < set(names) and not {"localhost", "127.0.0.1/32"} & set(names)
    stage.browser_ca = json.loads(stage.ctdbctl("n1", "--json api browser-ca --renew nas.test --yes"))
    assert stage.browser_ca["valid_for"] == ["nas.test", *names]
    stage.ctdbctl("n0", "node drain 2 --yes")
    stage.restart_api("n2")
    assert "STOPPED" in stage.remote("alice", "n2", "node list")
    stage.grant("bob")
    stage.ctdbctl("n0", "api revoke alice --yes")
    wait_until("it refuses her", lambda: "revoked" in stage.remote("alice", "n2", "node pnn"), timeout_s=30)
    assert "another node" in stage.ctdbctl("n2", "api revoke bob --yes")
    assert stage.browse("bob", "n2") == ["200", "200"]
    assert "cannot" not in stage.remote("bob", "n2", "node resume 2")

    # An old client cannot send the number 0.
    with grpc.insecure_channel(f"unix:{stage.lab.path('n2', '/run/ctdb/api.socket')}") as channel:
        request = new_message("AddressesMoveRequest", address=ADDRESS).SerializeToString()
        _, call = channel.unary_unary("/ctdbpy.api.v1.Addresses/Move").with_call(request, timeout=60)
        assert "node 0" in dict(call.trailing_metadata())["ctdbpy-warning"]

    # With all nodes stopped there is no leader, and the API still has to bring one back.
    for node in range(3):
        stage.remote("bob", "n2", f"node stop {node} --yes --no-wait")
    assert "asked for by 'bob' at" in stage.ctdbctl("n0", "--json why 0")
    stage.restart_api("n2")
    assert "cannot" not in stage.remote("bob", "n2", "node continue 0 --no-wait")


@pytest.mark.long
@pytest.mark.parametrize("offset", [0, 1], ids=["leader", "follower"])
def test_a_node_that_is_cut_off_allows_only_viewing_and_clients_prefer_the_next_host(stage, offset):
    pnn = json.loads(stage.ctdbctl("n0", "--json cluster leader"))["leader"] + offset
    lost, other = f"n{pnn % 3}", f"n{(pnn + 1) % 3}"
    for host in (lost, other):
        stage.restart_api(host)
    stage.lab.cut(lost, "private")
    wait_until(
        "it refuses changes",
        lambda: "only viewing" in stage.remote("alice", lost, "node enable --no-wait"),
        timeout_s=90,
    )
    status = json.loads(stage.remote("alice", f"{lost},{other}", "--json status"))
    assert f"n{status['this_node']}" == other
    assert "name the node" in stage.remote("alice", f"{lost},{other}", "node stop --yes")
    assert "cannot find the names" in stage.ctdbctl(other, "api browser-ca --renew --yes")
    stage.ctdbctl(other, "api revoke alice --yes")
    stage.restart_api(lost)
    stage.apis[other].kill()
    assert "1 of 3" in stage.remote("alice", f"{other},{lost}", "status")
    assert "only viewing" in stage.remote("alice", lost, "node enable")
    assert stage.browse("alice", lost) == ["200", "409"]
    listed = stage.ctdbctl(lost, "api list")
    assert "alice" in listed and "out of date" in listed
    assert "does not serve" in stage.ctdbctl(lost, "--timeout 3 api revoke alice --yes")
    stage.lab.mend(lost)
    wait_until("it refuses her", lambda: "revoked" in stage.remote("alice", lost, "node pnn"), timeout_s=90)
