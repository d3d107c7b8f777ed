"""The proxies without their agent, their Caddy, their peer or their CA, and what `plait status` says."""

import signal
from contextlib import ExitStack

import pytest
from tests.lab.host_uplink.conftest import plait
from tests.lab.host_uplink.servers import is_free, serving
from tests.lab.https.stage import Stage
from tests.support.hangs import asleep, assert_replaced, stopped

from plait.lab import netns
from plait.lab.image import PAGE
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until
from plait.net.http.unix_http import listen, whole

pytestmark = pytest.mark.slow


@pytest.fixture
def name(stage: Stage) -> str:
    """A host name that both proxies serve."""
    name = stage.name()
    stage.run(stage.network(), "app", f"plait.http={name}")
    for address in (stage.h1, stage.h2):
        stage.browser.soon(name, address)
    stage.wait_until_well()
    return name


def start_agent(stage: Stage) -> None:
    stage.lab.host("h1").start_agent(docker=True, dns_upstreams=FAR_V4)
    stage.lab.wait_ready("h1")


def test_caddy_serves_and_restarts_without_its_agent(lab, stage: Stage, name: str) -> None:
    proxy, issued = stage.proxies["h1"], stage.ca.issued()
    lab.host("h1").kill_agent()
    try:
        assert stage.browser.request(name, stage.h1).body == PAGE.decode()
        proxy.kill()
        proxy.start()
        assert stage.browser.soon(name, stage.h1) == PAGE.decode()
    finally:
        start_agent(stage)
    proxy.kill()
    stage.wait_for_problem("host h1: proxy: Caddy does not answer: run 'plait proxy setup' again")
    proxy.set_up()
    assert stage.browser.soon(name, stage.h1) == PAGE.decode()
    assert stage.ca.issued() == issued


def test_the_agent_builds_the_namespace_again_as_after_a_reboot(lab, stage: Stage, name: str) -> None:
    proxy, issued = stage.proxies["h1"], stage.ca.issued()
    lab.host("h1").kill_agent(signal.SIGTERM)
    proxy.kill()
    netns.ip_batch([f"netns del {proxy.namespace}"])
    (proxy.folder / "caddy/autosave.json").unlink()
    start_agent(stage)
    wait_until(lambda: netns.exists(proxy.namespace), "the namespace is back")
    proxy.start()
    assert stage.browser.soon(name, stage.h1) == PAGE.decode()
    assert stage.ca.issued() == issued


def test_a_name_that_the_ca_cannot_reach_is_reported_with_the_reason(stage: Stage, name: str) -> None:
    stage.unknown_names.add(lost := "lost.example.com")
    stage.run(stage.network(), "lost", f"plait.http={lost}")
    stage.wait_for_problem(f"host h1: {lost} has no certificate (", f"host h2: {lost} has no certificate (")
    assert "no solvers" not in stage.problems()
    stage.wait_for_problem(f'could not resolve URL "http://{lost}:80"')  # The CA's own reason.
    assert "let all its DNS records name hosts with a proxy" in stage.problems()
    assert stage.browser.request(name, stage.h1).status == 200


def test_a_proxy_is_removed_whole_and_its_next_set_up_has_the_certificates(
    lab, stage: Stage, name: str
) -> None:
    h1, issued = lab.host("h1"), stage.ca.issued()
    assert plait(h1, "proxy", "list", "-q").split() == ["h1", "h2"]
    with ExitStack() as stack:
        for proxy in stage.proxies.values():
            proxy.remove()
            stack.callback(proxy.set_up)
            assert not netns.exists(proxy.namespace)
        stage.wait_for_problem(f"{name}: no proxy serves it: run 'plait proxy setup'")
        wait_until(lambda: is_free(h1.namespace, 80) and is_free(h1.namespace, 443), "the ports are free")
        with serving(h1.namespace, "nginx", 443):
            refusal = plait(h1, "proxy", "setup", *stage.proxies["h1"].options, status=1)
        assert "443" in refusal
        assert "--https-port" in refusal
        assert not netns.exists(stage.proxies["h1"].namespace)
        with lab.frontend.in_project("plait"):
            assert [each.name for each in lab.frontend.run(lambda it: it.networks.list())] == ["host"]
        assert [each.name for each in lab.frontend.run(lambda it: it.ports.list())] == ["app"]
    assert stage.browser.soon(name, stage.h1) == stage.browser.soon(name, stage.h2) == PAGE.decode()
    assert stage.ca.issued() == issued


def test_the_next_agent_completes_a_removal_that_was_interrupted(lab, stage: Stage, name: str) -> None:
    h1, proxy = lab.host("h1"), stage.proxies["h1"]
    h1.kill_agent()
    proxy.kill()
    unfinished = (h1.directory / "state/proxy.json").rename(h1.directory / "state/proxy.unfinished")
    start_agent(stage)
    try:
        wait_until(lambda: not unfinished.exists(), "the removal is complete")
        assert not netns.exists(proxy.namespace)
        assert plait(h1, "proxy", "list", "-q").split() == ["h2"]
        wait_until(lambda: is_free(h1.namespace, 443), "the port is free")
    finally:
        proxy.set_up()
    assert stage.browser.soon(name, stage.h1) == PAGE.decode()


def test_the_firewall_of_the_host_does_not_close_the_ports(lab, stage: Stage, name: str) -> None:
    h1, rule = lab.host("h1"), ("INPUT", "-p", "tcp", "-m", "multiport", "--dports", "80,443", "-j", "DROP")
    h1.run("iptables", "--wait", "-I", *rule)
    try:
        assert stage.browser.request(name, stage.h1).status == 200
    finally:
        h1.run("iptables", "--wait", "-D", *rule)


async def test_caddy_logs_no_poll_of_its_configuration(stage: Stage) -> None:
    proxy = stage.proxies["h1"]
    (socket,) = proxy.folder.glob("*.sock")
    await whole(listen(socket, "GET", "/config/", b""), "/config/")
    assert '"/config/"' not in proxy.log.read_text()


@pytest.mark.parametrize("hanging", [asleep, stopped])
def test_a_caddy_that_hangs_is_killed_for_systemd_to_restart(lab, stage: Stage, name: str, hanging) -> None:
    proxy, process = stage.proxies["h1"], lab.journal.process("caddy-h1").id
    with hanging([process]):
        if hanging is stopped:
            lab.host("h1").kill_agent()
            lab.host("h1").start_agent(docker=True, dns_upstreams=FAR_V4)
        assert_replaced(lab, lab.host("h1"), {"the proxy's Caddy": process})
    proxy.start()
    assert stage.browser.soon(name, stage.h1) == PAGE.decode()
