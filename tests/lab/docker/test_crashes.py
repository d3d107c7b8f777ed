"""Leftovers of any process that dies at any time are found, and nothing else is touched."""

import signal
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from tests.lab.conftest import lab_name
from tests.lab.docker.conftest import Engines, MakeNetwork, create_network
from tests.lab.docker.containers import address, problems, says, start
from tests.lab.docker.outage import needs_store
from tests.support import power

from plait.docker.driver.protocol import GENERIC, MAC
from plait.intent.closing import closed_group
from plait.lab.engine import ask, start_engines
from plait.lab.errors import CommandError
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from plait.model.entities import Port
from plait.model.security.policy import CLOSED


def ports(lab: Lab, network: str) -> list[Port]:
    return lab.frontend.run(lambda intent: intent.ports.list(network=network))


@pytest.mark.slow
def test_port_is_removed_when_its_dockerd_was_killed(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    web = network()
    h1, h2 = engines["h1"], engines["h2"]
    start(h1, web, "lost")
    other = start(h2, web, "other")
    h1.kill_dockerd()
    h1.start_dockerd()
    wait_until(lambda: len(ports(lab, web)) == 1, "the port of the container that died is gone")
    # Docker says nothing anew of the network, and it is still the same one.
    h1.docker("start", "lost")
    assert "1 packets received" in h1.docker("exec", "lost", "ping", "-c", "1", other)


def test_containers_that_outlive_dockerd_are_reached_all_the_time_and_can_be_removed(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    web = network()
    h1, h2 = engines["h1"], engines["h2"]
    here = start(h1, web, "here")
    start(h2, web, "there")
    wait_until(lambda: says(h2, "exec", "there", "ping", "-c", "1", here), "they reach each other")
    before = ports(lab, web)
    pings = Pinger(str(h2.namespaces()["there"]), [here], interval_s=0.01).start()
    h1.kill_dockerd()
    h1.start_dockerd("--live-restore")
    assert "1 packets received" in h1.docker("exec", "here", "ping", "-c", "1", "there")
    assert pings.stop(wait_s=10).lost == 0
    assert ports(lab, web) == before
    assert address(h1, "here", web) == here
    h1.docker("rm", "--force", "here")
    assert len(ports(lab, web)) == 1


def test_an_address_that_docker_gives_back_late_stays_with_its_next_container(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    web = network("--subnet", "10.13.0.0/29", hosts=("h1",))
    plugin = lab.host("h1").directory / "plugins" / "plait.sock"

    def call(name: str, **asked: object) -> Any:
        reply = ask(plugin, "POST", f"/{name}", asked)
        assert not {"Err", "Error"} & set(reply), reply
        return reply

    (docker,) = [each["Id"] for each in engines["h1"].ask("GET", "/networks") if each["Name"] == web]
    pool = "10.13.0.0/29"
    for last in "12":
        mac = f"02:00:00:00:00:1{last}"
        given = call("IpamDriver.RequestAddress", PoolID=pool, Address="10.13.0.2", Options={MAC: mac})
        about = {"NetworkID": docker, "EndpointID": last * 64}
        interface = {"MacAddress": mac, "Address": given["Address"]}
        if last == "1":
            call("NetworkDriver.CreateEndpoint", **about, Interface=interface)
            call("NetworkDriver.DeleteEndpoint", **about)
    call("IpamDriver.ReleaseAddress", PoolID=pool, Address="10.13.0.2")
    wait_until(
        lambda: [port.mac for port in ports(lab, web)] == ["02:00:00:00:00:12"], "the second one stays"
    )
    call("IpamDriver.ReleaseAddress", PoolID=pool, Address="10.13.0.2")
    assert not ports(lab, web), "its own call"


@pytest.mark.slow
def test_endpoint_is_removed_when_dockerd_never_finished_it(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    web = network("--subnet", "10.12.0.0/24", hosts=("h1",))
    plugin = lab.host("h1").directory / "plugins" / "plait.sock"
    request = {"PoolID": "10.12.0.0/24", "Address": "10.12.0.2", "Options": {MAC: "02:00:00:00:00:12"}}
    assert ask(plugin, "POST", "/IpamDriver.RequestAddress", request)["Address"] == "10.12.0.2/24"
    promised = {"PoolID": "10.12.0.0/24", "Options": {MAC: "02:00:00:00:00:14"}}
    assert ask(plugin, "POST", "/IpamDriver.RequestAddress", promised)["Address"] == "10.12.0.3/24"
    begun = {"NetworkID": "f" * 64, "Options": {GENERIC: {"plait.network": "never"}}}
    assert ask(plugin, "POST", "/NetworkDriver.CreateNetwork", begun) == {}
    assert len(ports(lab, web)) == 1
    (docker,) = [each["Id"] for each in engines["h1"].ask("GET", "/networks") if each["Name"] == web]
    about = {"NetworkID": docker, "EndpointID": "e" * 64}
    lab.frontend.run(closed_group)
    filtered = about | {"Interface": {"MacAddress": "02:00:00:00:00:13"}, "Options": {"plait.groups": CLOSED}}
    assert "Address" in ask(plugin, "POST", "/NetworkDriver.CreateEndpoint", filtered)["Interface"]
    wait_until(lambda: len(ports(lab, web)) == 2, "the store has both ports")
    engines["h1"].kill_dockerd()
    lab.host("h1").kill_agent()
    lab.host("h1").start_agent(docker=True)
    lab.wait_ready("h1")
    # The new agent knows the endpoint, but not by which groups it was to be filtered.
    assert "start its container again" in ask(plugin, "POST", "/NetworkDriver.Join", about)["Err"]
    assert len(ports(lab, web)) == 2
    assert ask(plugin, "POST", "/NetworkDriver.DeleteEndpoint", about) == {}
    assert len(ports(lab, web)) == 1
    engines["h1"].start_dockerd()
    wait_until(lambda: not ports(lab, web), "the port that no container came for is gone")

    def networks() -> set[str]:
        return {each.name for each in lab.frontend.run(lambda intent: intent.networks.list())}

    wait_until(lambda: "never" not in networks(), "the network that Docker does not know is gone")
    assert web in networks()
    assert start(engines["h1"], web, "heir", "--ip", "10.12.0.3") == "10.12.0.3"


def test_an_agent_killed_while_a_container_starts_leaves_nothing_half_done(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    web = network()
    other = start(engines["h2"], web, "other")
    h1 = lab.host("h1")
    with ThreadPoolExecutor() as pool:
        starting = pool.submit(start, engines["h1"], web, "one")
        wait_until(lambda: len(ports(lab, web)) == 2, "the container has a port")
        h1.kill_agent()
        h1.start_agent(docker=True)
        error = starting.exception()
    if error is not None:
        # Docker repeats the call that got no answer, without its arguments.
        assert "try again" in str(error) or "start its container again" in str(error)
        wait_until(lambda: len(ports(lab, web)) == 1, "its port is gone")
        engines["h1"].docker("start", "one")
    assert "1 packets received" in engines["h1"].docker("exec", "one", "ping", "-c", "1", other)
    assert len(ports(lab, web)) == 2


def test_while_the_agent_is_away_containers_run_on_and_new_ones_wait_for_it(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    web = network()
    h3 = lab.host("h3")
    other = start(engines["h2"], web, "other")
    start(engines["h3"], web, "running")
    h3.kill_agent(signal.SIGTERM)
    with ThreadPoolExecutor() as pool:
        starting = pool.submit(start, engines["h3"], web, "waiting")
        log = engines["h3"].log
        wait_until(lambda: "Unable to connect to plugin" in log.read_text(), "Docker misses the plugin")
        assert "1 packets received" in engines["h3"].docker("exec", "running", "ping", "-c", "1", other)
        h3.start_agent(docker=True)
        starting.result()
    assert "1 packets received" in engines["h3"].docker("exec", "waiting", "ping", "-c", "1", other)
    lab.wait_ready("h3")


@pytest.mark.slow
@pytest.mark.parametrize("is_dockerd_new", [False, True])
def test_a_new_agent_starts_the_container_that_docker_has_given_up(
    lab: Lab, engines: Engines, network: MakeNetwork, is_dockerd_new: bool
) -> None:
    web, h3 = network(), engines["h3"]
    other = start(engines["h2"], web, "other")
    for name in ("given-up", "stopped"):
        start(h3, web, name, "--restart=unless-stopped")
        h3.docker("stop", name)
    h3.host.kill_agent(signal.SIGTERM)
    try:
        if is_dockerd_new:
            h3.kill_dockerd()
            h3.start_dockerd()
        with pytest.raises(CommandError, match=r"plait\.sock|not found"):
            h3.docker("start", "given-up", timeout_s=120)
    finally:
        h3.host.start_agent(docker=True)
    wait_until(lambda: "given-up" in h3.docker("ps"), "the container runs", timeout_s=60, every_s=0.5)
    assert "1 packets received" in h3.docker("exec", "given-up", "ping", "-c", "1", other)
    wait_until(lambda: problems(lab, "h3") == "ok", "no container has a problem")
    assert "stopped" not in h3.docker("ps")


@pytest.mark.slow
@needs_store("a new security group")
def test_containers_that_restart_while_the_switch_is_down_serve_when_it_is_back(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    web, h1, host = network(hosts=("h1",)), engines["h1"], lab.host("h1")
    lab.frontend.run(lambda intent: intent.groups.create("crashing"))
    target = start(h1, web, "target")
    start(h1, web, "plain", "--restart=unless-stopped")
    start(h1, web, "filtered", "--restart=unless-stopped", "--label=plait.groups=crashing")
    host.switch.kill_vswitchd()
    try:
        for name, problem in {"plain": "is cut off", "filtered": "could not start"}.items():
            h1.inside("sh", "-c", f"kill -KILL {h1.docker('inspect', '--format={{.State.Pid}}', name)}")
            wait_until(lambda text=f"{name!r} {problem}": text in problems(lab, "h1"), problem, timeout_s=60)
    finally:
        host.start_vswitchd()
    for name in ("plain", "filtered"):
        ping = ("exec", name, "ping", "-c", "1", "-W", "1", target)
        wait_until(lambda ping=ping: says(h1, *ping), f"{name} is connected", timeout_s=90, every_s=0.5)
    wait_until(lambda: problems(lab, "h1") == "ok", "no container has a problem")
    h1.docker("rm", "--force", "filtered")
    lab.frontend.run(lambda intent: intent.groups.delete("crashing"))


@pytest.mark.slow
@needs_store("an address that the host does not hold")
def test_a_host_that_dies_with_its_containers_is_forgotten_until_it_is_back(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    web = network("--subnet", "10.13.0.0/24")
    h1, h2, host = engines["h1"], engines["h2"], lab.host("h2")
    start(h1, web, "near")
    start(h2, web, "lost", "--restart", "always", "--ip", "10.13.0.77")

    def come_back() -> None:
        power.restore(lab, "h2")
        host.start_agent(docker=True)
        # Docker would wait for its plugin, but in pauses of up to 8 s.
        wait_until((host.directory / "plugins/plait.sock").exists, "the agent has its plugin's socket")
        h2.start()
        lab.wait_ready("h2")

    look_up = ("exec", "near", "nslookup", "lost")
    wait_until(lambda: "10.13.0.77" in says(h1, *look_up), "it has a name")
    power.cut(lab, "h2")
    wait_until(lambda: not says(h1, *look_up), "others forget it")
    with pytest.raises(CommandError, match=r"10\.13\.0\.77 is taken by port 'lost'"):
        start(engines["h3"], web, "other", "--ip", "10.13.0.77")
    come_back()
    # As Docker has it, with a new port.
    wait_until(lambda: address(h2, "lost", web) == "10.13.0.77", "it runs again")
    wait_until(lambda: says(h1, "exec", "near", "ping", "-c", "1", "lost"), "it is found again")
    assert len(ports(lab, web)) == 2
    power.cut(lab, "h2", with_disk=True)
    come_back()
    wait_until(lambda: len(ports(lab, web)) == 1, "what a new engine does not know is gone")


@pytest.mark.slow
def test_a_container_that_is_to_restart_does_when_the_store_is_back_after_its_host() -> None:
    """A site gets its power back, the store is late, and the host has no replica to start containers from."""
    with Lab.up(lab_name(), hosts=1, cluster=True) as lab:
        lab.start_agents(docker=True)
        (engine,) = start_engines(lab.hosts.values()).values()
        create_network("web", engine)
        for name in ("server", "stripped"):
            start(engine, "web", name, "--restart", "always")
        host = lab.host("h1")
        lab.storage.stop()
        power.cut(lab, "h1")
        power.restore(lab, "h1")
        next(host.directory.rglob("replica")).unlink()
        host.start_agent(docker=True)
        wait_until((host.directory / "plugins/plait.sock").exists, "the agent has its plugin's socket")
        engine.start()
        assert "Plait starts it when the store is back" in engine.docker("inspect", "server")
        wait_until(lambda: "'server' could not start" in problems(lab, "h1"), "the status names it")
        # Docker 29 does this to a container that the plugin refuses after `CreateEndpoint`.
        engine.docker("network", "disconnect", "web", "stripped")
        lab.storage.start()
        wait_until(lambda: address(engine, "server", "web"), "it runs again")
        wait_until(
            lambda: "eth0" in says(engine, "exec", "stripped", "ip", "link"), "it has its network again"
        )
