"""A long recording through the API outlasts its token and its server, and loses nothing at its end."""

import json
import os
import signal
import subprocess
import sys
from contextlib import closing

import pytest
from tests.page.sites import Site
from tests.support import scenery
from tests.support.reports import Reporter

from plait.lab.waiting import wait_until
from plait.store import keys
from plait.store.api import Delete

pytestmark = pytest.mark.slow
PLAIT = (sys.executable, "-m", "plait.cli.main")


@pytest.fixture
def site(tmp_path):
    with closing(Site(f"sqlite://{tmp_path}/store.db", tmp_path)) as site:
        site.call(scenery.build, hosts=1, endpoints=16)
        yield site


@pytest.mark.parametrize("end", [signal.SIGINT, signal.SIGTERM], ids=lambda each: each.name)
def test_a_recording_outlasts_its_token_and_its_server_and_has_its_last_connection(site, tmp_path, end):
    token, traffic = tmp_path / "token", tmp_path / "shop.traffic"
    token.write_text(site.new_token("first", "shop"))
    own = {"PLAIT_SERVER": site.server.url, "PLAIT_TOKEN_FILE": str(token), "PLAIT_CONFIG": os.devnull}
    env = {name: each for name, each in os.environ.items() if not name.startswith("PLAIT_")} | own
    host = site.call(lambda store: Reporter(store, "shop").read())

    def connect(port: int) -> None:
        site.call(lambda _: host.report([host.sample(f"allow app-1 db-1 tcp {port} ingress db sql")]))

    def record(port: int) -> None:
        def is_recorded() -> bool:
            connect(port)
            found = json.loads(traffic.read_bytes())["connections"] if traffic.exists() else []
            return [port, port] in [each["edge"]["ports"] for each in found]

        wait_until(is_recorded, f"port {port} is recorded", timeout_s=60, every_s=0.5)

    command = [*PLAIT, "suggest", "--record", str(traffic)]
    with subprocess.Popen(command, env=env, stdout=subprocess.PIPE, text=True, preexec_fn=_listen) as process:
        try:
            record(1)
            token.write_text(site.new_token("second", "shop"))
            site.call(lambda store: store.commit([], [Delete(keys.api_token("first"))]))
            record(2)
            site.stop_server()
            site.start_server(site.server.url.replace("http://", "--listen="))
            record(3)
            connect(4)
            process.send_signal(end)
            rules = process.communicate(timeout=60)[0]
        finally:
            process.kill()
    assert process.returncode == 0
    assert [f"from-app-tcp-{port}," in rules for port in (1, 2, 3, 4)] == [True] * 4
    assert "without the store or the server" in rules


def test_parts_have_newer_fields_only_on_request_because_older_commands_refuse_them(site):
    env = {
        "PLAIT_SERVER": site.server.url,
        "PLAIT_TOKEN": site.new_token("first", "shop"),
        "PLAIT_CONFIG": os.devnull,
    }
    command = [*PLAIT, "suggest", "--follow", "--for=0.1", "--output=json"]
    older, newer = (
        json.loads(subprocess.check_output([*command, *options], env=env).splitlines()[0])
        for options in ([], ["--lookups"])
    )
    known = "format project began ended watched_s lost_s silent_s missed groups endpoints connections"
    assert older.keys() == set(known.split())
    assert "lookups" in newer


def test_rules_from_a_file_ask_the_server_for_the_ports(site, tmp_path):
    env = {
        "PLAIT_SERVER": site.server.url,
        "PLAIT_TOKEN": site.new_token("t", "shop"),
        "PLAIT_CONFIG": os.devnull,
    }
    gone, here = ({"member": {"node": ["port", each]}, "network": "old"} for each in ("gone", "web-1"))
    recording = {"project": "shop", "began": 0, "ended": 1, "endpoints": [gone, here]}
    (tmp_path / "old.traffic").write_text(json.dumps(recording))
    command = [*PLAIT, "suggest", "--traffic", str(tmp_path / "old.traffic"), "-o", "json"]
    ports = json.loads(subprocess.check_output(command, env=env))["ports"]
    assert ports == {"web-1": {"network": "web", "groups": ["web-1"]}}


def _listen() -> None:
    """A shell starts background work with SIGINT ignored."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
