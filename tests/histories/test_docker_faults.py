"""One container's fault harms no other, and a start that fails for a passing reason is repeated."""

import asyncio
import random
from unittest.mock import patch

import pytest
from tests.histories.test_containers import Disk, Link
from tests.histories.test_docker import VERSIONS, docker_host
from tests.histories.test_stores import rush

from plait.docker.driver.protocol import refusal
from plait.net.devices.links import LinkUnusable


def on_host(scenario):
    @pytest.mark.parametrize("version", VERSIONS)
    def test(version):
        async def run():
            async with docker_host(random.Random(0), version) as host:
                await scenario(host, host.docker)

        rush(run())

    return test


async def run(docker, name, labels=None, networks=("back",), published=0):
    await docker.start(container := docker.create(name, labels or {}, networks, published))
    await asyncio.sleep(2)
    return container


@on_host
@pytest.mark.ci
async def test_containers_get_their_names_while_the_status_names_those_that_hang(host, docker):
    for number in range(9):
        docker.hang(await run(docker, f"hung{number}"))
    host.restart_agent()
    for number in range(3):
        await run(docker, f"c{number}")
    assert {"c0", "c1", "c2"} <= {port.name for port in await host.intent.ports.list()}
    await asyncio.sleep(60)
    assert "'hung0' can't be inspected, so its names and labels are not applied (it hangs)" in host.status()
    await host.check_quiet()
    docker.release()
    await host.check_settled()
    assert host.status() == "ok"


@on_host
@pytest.mark.ci
async def test_a_container_replaces_its_leftover_while_another_one_hangs(host, docker):
    web = await run(docker, "web", published=8080)
    docker.hang(await run(docker, "hung"))
    web.state, web.endpoints = "exited", {}  # It has ended while the agent was down.
    host.restart_agent()
    await docker.start(web)
    assert web.error == ""
    await asyncio.sleep(5)
    assert await host.published() == {8080: web.endpoints["back"]["MacAddress"]}


@on_host
@pytest.mark.ci
async def test_wrong_labels_cause_no_requests(host, docker):
    await run(docker, "misspelt", {"plait.service": "shop:80", "plait-health": "tcp"})
    await run(docker, "closed", {"plait.groups": "later"})
    await asyncio.sleep(5)
    assert "plait-health" in host.status()
    assert "'closed' is closed" in host.status()
    await host.check_quiet()
    later = await host.intent.groups.create("later")
    await asyncio.sleep(2)
    assert (await host.intent.ports.get("closed")).groups == (later.id,)


@on_host
@pytest.mark.ci
async def test_a_guest_s_group_lasts_until_the_guest_is_removed(host, docker):
    async def groups():
        await asyncio.sleep(2)
        return set((await host.intent.ports.get("pod")).groups)

    pod, extra = await run(docker, "pod"), (await host.intent.groups.create("extra")).id
    await host.intent.ports.set("pod", groups=(extra,))
    for is_agent_new in (False, True):
        await docker.start(guest := docker.create_guest("guest", {"plait.groups": "jail"}, pod))
        await docker.stop(guest)
        assert await groups() == {extra, *host.groups["jail"]}
        if is_agent_new:
            host.restart_agent()
        await docker.stop(guest, remove=True)
        assert await groups() == {extra}


@on_host
@pytest.mark.ci
async def test_a_start_is_repeated_with_growing_pauses_until_its_obstacle_is_gone(host, docker):
    with patch.object(host.agent.links, "make_veth", side_effect=LinkUnusable("no memory")) as attempts:
        web = await run(docker, "web")
        await asyncio.sleep(120)
        assert "'web' could not start, because no memory" in host.status()
        assert 5 < attempts.call_count < 20
    await asyncio.sleep(30)
    await host.check_settled()
    assert (web.state, host.status()) == ("running", "ok")


@on_host
async def test_a_refusal_without_a_note_is_recognized_by_its_text(host, docker):
    errors = {
        "old-agent": "remote: no memory; Plait tries again, if it is to restart",
        "absent": 'plugin "plait" not found',
        "silent": "dial unix /run/docker/plugins/plait.sock: connect: connection refused",
        "wrong": "remote: " + refusal("/NetworkDriver.Join", "its option is wrong")["Err"] + "\npass=Sesame",
        "command": 'exec: "[plait] Sesame": not found',
        "foreign": "network shop_plait: remote: another plugin refuses",
    }
    containers = [docker.create(name, {}, ("back",), 0) for name in errors]
    for container in containers:
        container.error = errors[container.name]
    host.restart_agent()
    await asyncio.sleep(10)
    assert [container.name for container in containers if container.state != "running"] == [
        "wrong",
        "command",
        "foreign",
    ]
    assert host.status() == "container 'wrong' could not start, because its option is wrong"


@on_host
async def test_containers_that_restart_at_once_leave_a_fixed_address_to_its_owner(host, docker):
    fixed = docker.create("fixed", {}, ("back",), 0)
    fixed.settings["back"] = {"IPAMConfig": {"IPv4Address": "10.1.0.200"}}
    await docker.start(fixed)
    plain = await run(docker, "plain")
    for container in (fixed, plain):
        await docker.stop(container)
    async with fixed.lock:  # Docker has begun its start.
        await docker.start(plain)
    await docker.start(fixed)
    assert (plain.state, fixed.error) == ("running", "")


@on_host
async def test_a_withheld_address_is_not_chosen(host, docker):
    await run(docker, "first")
    host.agent.own.addresses.withheld = withheld = {f"10.1.0.{number}" for number in range(6)}
    assert (await run(docker, "web")).endpoints["back"]["IPAddress"] not in withheld


@on_host
async def test_the_store_gives_a_withheld_address_only_as_the_last_one(host, docker):
    await run(docker, "first")
    addresses = host.agent.own.addresses
    addresses.choose = lambda *_: None  # The host holds none.
    addresses.withheld = {f"10.1.0.{number}" for number in range(256)} - {"10.1.0.150"}
    assert (await run(docker, "web")).endpoints["back"]["IPAddress"] == "10.1.0.150"
    assert (await run(docker, "last")).endpoints["back"]["IPAddress"] in addresses.withheld


@on_host
async def test_a_start_is_not_repeated_if_another_container_has_its_port(host, docker):
    holder, web = await run(docker, "holder", published=80), await run(docker, "web", published=80)
    await docker.stop(holder)
    await asyncio.sleep(5)
    await host.check_quiet()
    assert web.state == "created"
    assert "'web' could not start, because port 80/tcp is published" in host.status()


@on_host
@pytest.mark.ci
async def test_a_container_starts_while_the_switch_is_silent_unless_it_could_be_open(host, docker):
    host.switch.answers.clear()
    plain = await run(docker, "plain", published=80)
    jailed = await run(docker, "jailed", {"plait.groups": "jail"})
    assert (plain.state, jailed.state) == ("running", "created")
    assert "'plain' is cut off until the switch answers" in host.status()
    host.switch.answers.set()
    await asyncio.sleep(30)
    await host.check_settled()
    assert (jailed.state, host.status()) == ("running", "ok")


@on_host
async def test_a_container_starts_in_a_disabled_network_and_the_switch_is_not_blamed(host, docker):
    await run(docker, "first")
    await host.intent.networks.set("back", enabled=False)
    await asyncio.sleep(1)
    plain = await run(docker, "plain", published=80)
    jailed = await run(docker, "jailed", {"plait.groups": "jail"})
    assert (plain.state, jailed.state) == ("running", "running")
    assert "switch" not in host.status()
    await host.intent.networks.set("back", enabled=True)
    await asyncio.sleep(30)
    await host.check_settled()
    assert host.status() == "ok"


@on_host
@pytest.mark.ci
async def test_a_port_that_an_operator_has_unpublished_is_reported_and_stays_closed(host, docker):
    await run(docker, "web", networks=("back", "front"), published=80)
    await host.intent.published.unpublish("80/tcp")
    await asyncio.sleep(1)
    host.restart_agent()
    await asyncio.sleep(5)
    assert "'web' lacks the published port for 80/tcp" in host.status()
    assert await host.published() == {}


@on_host
@pytest.mark.ci
async def test_a_container_starts_in_a_new_group_that_the_watch_has_not_brought(host, docker):
    await run(docker, "first")

    async def late_watch(link, prefix, after):
        async for batch in super(Link, link).watch(prefix, after):
            await asyncio.sleep(5)
            yield batch

    with patch.object(Link, "watch", late_watch):
        host.restart_agent()
        await asyncio.sleep(10)
        host.groups["new"] = ((await host.intent.groups.create("new")).id,)
        await docker.start(container := docker.create("web", {"plait.groups": "new"}, ("back",), 0))
        assert host.agent.ports()[container.endpoints["back"]["MacAddress"]].groups == host.groups["new"]


@on_host
async def test_a_start_is_repeated_that_has_met_a_restart_of_the_agent(host, docker):
    async def restart_and_repeat(path, body):
        """Docker repeats a call that got no answer, without its body."""
        docker.plugin = plugin
        host.restart_agent()
        return await plugin(path, b"")

    plugin, docker.plugin = docker.plugin, restart_and_repeat
    await docker.start(web := docker.create("web", {}, ("back",)))
    assert "agent was restarted" in web.error
    await host.check_settled()
    assert web.state == "running"


@on_host
@pytest.mark.ci
async def test_containers_with_different_groups_that_start_together_are_never_closed(host, docker):
    first = {}

    def note_groups(container):
        first[container.name] = host.agent.ports()[container.endpoints["back"]["MacAddress"]].groups

    docker.on_running = note_groups
    await asyncio.gather(run(docker, "plain"), run(docker, "jailed", {"plait.groups": "jail"}))
    assert first == {"plain": (), "jailed": host.groups["jail"]}


def restart_without_records(host):
    host.disk = Disk()
    host.set_cut(True)
    host.restart_agent()


@on_host
@pytest.mark.ci
async def test_the_status_names_a_refused_start_on_a_host_without_store_and_replica(host, docker):
    restart_without_records(host)
    web = await run(docker, "web")
    await asyncio.sleep(30)
    assert "'web' could not start" in host.status()
    host.set_cut(False)
    await asyncio.sleep(30)
    await host.check_settled()
    assert (web.state, host.status()) == ("running", "ok")


@on_host
async def test_adoptions_wait_for_the_store_on_a_host_without_a_replica(host, docker):
    restart_without_records(host)
    plugin = host.agent.plugin
    host.agent.tasks.append(keeper := asyncio.create_task(plugin.parts.adopted.run()))
    for is_cut in (True, False):
        host.set_cut(is_cut)
        await asyncio.sleep(30)
        assert not keeper.done()
    await host.check_quiet()


@on_host
async def test_the_status_names_a_running_container_whose_link_was_deleted(host, docker):
    web = await run(docker, "web")
    host.agent.links.delete(*host.devices)
    await asyncio.sleep(5)
    assert "'web' runs without its port, because its link was deleted: restart it" in host.status()
    await docker.stop(web)
    await docker.start(web)
    await host.check_settled()
    assert host.status() == "ok"


@on_host
async def test_a_port_that_a_container_of_another_network_has_is_refused_with_docker_s_remedy(host, docker):
    await run(docker, "holder", networks=("front",), published=80)
    web = await run(docker, "web", published=80)
    assert "'holder'" in web.error
    assert "choose another number, or stop that container" in web.error
