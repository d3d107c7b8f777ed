"""`plait rule … --wait` returns when packets obey, and names the hosts that do not confirm."""

import signal

import pytest
from tests.lab.conftest import MakeEndpoint, MakeNetwork
from tests.lab.policy.conftest import MakeGroup

from plait.cli.main import run
from plait.lab.lab import Lab

pytestmark = pytest.mark.slow


def test_a_command_waits_for_each_host_with_a_port_in_the_group(
    lab: Lab,
    network: MakeNetwork,
    group: MakeGroup,
    endpoint: MakeEndpoint,
    capsys: pytest.CaptureFixture[str],
) -> None:
    of, guarded = network(), group()

    def rule(verb: str, words: str) -> int:
        return run(["--store", lab.settings.store_url, "rule", verb, guarded.id, *words.split(), "--wait"])

    assert rule("add", "--name web --protocol tcp") == 0, "no host has to confirm"
    server, client = (endpoint(of, host, groups=(guarded.id,)) for host in ("h1", "h2"))
    assert rule("add", "--name ping --protocol icmp") == 0
    assert client.reaches(server.v4)
    here = lab.host("h1")
    here.kill_agent(signal.SIGTERM)
    try:
        assert rule("remove", "web --timeout 0.5") == 1
        problem = capsys.readouterr().err
        assert "are stored, but " in problem
        assert "(h1" in problem
    finally:
        here.start_agent()
    assert rule("remove", "ping") == 0
    assert not client.reaches(server.v4)
    lab.wait_ready("h1")
