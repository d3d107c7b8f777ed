"""A Compose project on two hosts: its traffic, and its rules from a recording over restarts."""

import json
import subprocess
from pathlib import Path

import pytest
from tests.lab.docker.conftest import Engines, MakeNetwork
from tests.lab.docker.containers import address, says
from tests.lab.docker.outage import needs_store
from tests.lab.host_uplink.conftest import plait
from tests.lab.host_uplink.test_suggest import recorder

from plait.features.suggest.recording import decoded
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow

SERVERS = "for port in 80 81 82 83; do httpd -h / -p $$port; done; sleep 600"
FILE = """
services:
  db: {image: lab, pull_policy: never, stop_signal: SIGKILL, command: [sh, -c, "%s"]}
  web: {image: lab, pull_policy: never, stop_signal: SIGKILL, command: [sh, -c, "%s; sleep 600"]}
  visitor: {image: lab, pull_policy: never, stop_signal: SIGKILL, command: [sleep, "600"]}
networks:
  default: {external: true, name: %s}
"""


@needs_store("a recording of all hosts")
def test_rules_cover_both_hosts_and_the_first_connection_after_each_start(
    lab: Lab, engines: Engines, network: MakeNetwork, tmp_path: Path
) -> None:
    h1, h2, net = engines["h1"], engines["h2"], network(hosts=("h1", "h2"))
    file, traffic, rules = (tmp_path / each for each in ("compose.yaml", "shop.traffic", "rules.yaml"))

    def up(engine, service: str, first: str = "true") -> None:
        file.write_text(FILE % (SERVERS, first, net))
        engine.compose("-p", "shop", "-f", str(file), "up", "--detach", "--force-recreate", service)

    def url(port: int) -> str:
        return f"http://{address(h2, 'shop-db-1', net)}:{port}/"

    def fetches(client: str, port: int, patience_s: int = 20) -> bool:
        command = "busybox", "timeout", str(patience_s), "wget", "-qO-", url(port)
        return bool(says(h1, "exec", f"shop-{client}-1", *command))

    def recorded() -> dict[tuple[str, str, int], int]:
        edges = ((each.edge, each.count) for each in decoded(traffic.read_bytes(), "").connections)
        return {(edge.source.name, edge.destination.name, edge.ports[0]): count for edge, count in edges}

    up(h2, "db")
    up(h1, "visitor")
    follow = [
        *("ip", "netns", "exec", h1.host.namespace, "env"),
        *(f"{key}={each}" for key, each in h1.host.env.items()),
        plait_command(),
        "traffic",
        "-f",
    ]
    with (
        recorder(lab.host("h3"), traffic, rules) as process,
        subprocess.Popen([*follow, "-o", "json"], stdout=subprocess.PIPE) as stream,
    ):
        try:
            rows = map(json.loads, stream.stdout)
            assert next(rows)["type"] == "hosts"
            wait_until(traffic.exists, "the recording has begun", timeout_s=30)
            up(h1, "web", f"wget -qO- {url(80)}")
            first = next(row for row in rows if row["type"] == "flows")["flows"][0]
        finally:
            stream.terminate()
        assert [first[end]["name"] for end in ("from_node", "to_node")] == ["shop/web", "shop/db"]
        h1.docker("restart", "shop-web-1")
        up(h2, "db")
        wait_until(lambda: says(h2, "exec", "shop-db-1", "wget", "-qO-", "127.0.0.1:83"), "it serves again")
        up(h1, "web", f"wget -qO- {url(81)}")
        assert fetches("web", 82)
        process.terminate()
        assert process.wait(60) == 0
    assert recorded() == {("shop/web", "shop/db", port): count for port, count in ((80, 2), (81, 1), (82, 1))}
    plait(h1.host, "apply", "-f", str(rules), "--wait")
    attempts = ("web", 83, 1), ("visitor", 80, 1), ("web", 80), ("web", 81), ("web", 82)
    assert [fetches(*each) for each in attempts] == [False, False, True, True, True]
    for engine in (h1, h2):
        engine.compose("-p", "shop", "-f", str(file), "down")
    wait_until(lambda: not lab.frontend.run(lambda intent: intent.ports.list()), "the ports are gone")
    for rule in json.loads(plait(h1.host, "rule", "list", "shop-web", "-o", "json")):
        plait(h1.host, "rule", "remove", "shop-web", rule["name"])
    plait(h1.host, "group", "delete", "shop-db", "shop-web", "shop-visitor")
