"""A confined container has its guard when its start goes on, with no resolver and no other task running."""

import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest
from tests.support.privileges import privileged

from plait.agent.engine import Engine
from plait.features.dns.docker_daemon import DockerDaemon
from plait.features.dns.guards import Guards
from plait.features.dns.interception import Interception
from plait.features.dns.resolver.sandboxes import Origin
from plait.features.dns.sandbox_servers import Intercepted
from plait.model.engines.container_dns import ContainerDns, JoinedNetwork, Upstream
from plait.model.entities import Network, Port
from plait.model.security.policy import CLOSED, Group
from plait.model.view.records import Change
from plait.net.containers import dns_redirect, nft
from plait.net.containers.dns_redirect import GuardRules
from plait.net.devices import namespaces
from plait.net.docker import dockerd
from plait.net.ip import host_dns

pytestmark = privileged
GROUPS = (
    Group(id="r", name="strict", restrict_dns=True),
    Group(id="c", name=CLOSED),
    Group(id="o", name="open"),
)


@pytest.fixture
def sandbox(tmp_path: Path, monkeypatch) -> Iterator[Path]:
    """A namespace under the kind of name that Docker gives it. The machine's dockerd may not see it."""
    monkeypatch.setattr(dockerd, "of_host", lambda: None)
    (path := tmp_path / "netns/0123456789ab").parent.mkdir()
    path.touch()
    subprocess.run(["unshare", f"--net={path}", "true"], check=True)
    yield path
    subprocess.run(["umount", "--lazy", path], check=True)


def host_with(sandbox: Path, group: str, *, is_internal: bool = False) -> Engine:
    engine, network = Engine("h1"), Network(id="n", name="web", vni=5, is_internal=is_internal)
    place = {"host": "h1", "namespace": str(sandbox)}
    port = Port(id="p", name="app", network="n", mac="02:00:00:00:00:01", groups=(group,), **place)
    engine.change(Change(type(record), record.id, record) for record in (network, *GROUPS, port))
    return engine


def inspect(engine: Engine, sandbox: Path, **fields) -> None:
    joined = JoinedNetwork("docker-id", "web", "n", ("app",))
    engine.change([Change(ContainerDns, "id", ContainerDns("id", str(sandbox), (joined,), **fields))])


def is_guarded(sandbox: Path) -> bool:
    return "plait-dns-guard" in namespaces.output("nsenter", f"--net={sandbox}", "nft", "list tables").split()


@pytest.mark.parametrize(
    ("group", "is_internal", "has_gateway", "expected"),
    [
        ("r", False, True, True),
        ("c", False, True, True),
        ("o", True, True, True),
        ("o", True, False, False),  # Docker forwards nothing for it, unless it has another network, too.
        ("o", False, True, False),
    ],
)
async def test_a_start_waits_for_the_guard(sandbox, group, is_internal, has_gateway, expected) -> None:
    interception = Interception(engine := host_with(sandbox, group, is_internal=is_internal), Path("absent"))
    (guards,) = interception.subparts
    guards._entries.mark_all_stale()
    await interception.before_start(str(sandbox), has_gateway=has_gateway)
    assert is_guarded(sandbox) == expected
    engine.change([Change(Port, "p", None)])
    await guards.catch_up()
    assert not is_guarded(sandbox)


@pytest.mark.parametrize("had_guard", [False, True])
async def test_a_thread_enters_a_sandbox_only_to_remove_a_guard_that_it_has(sandbox, had_guard) -> None:
    if had_guard:
        guard = namespaces.inside(sandbox, dns_redirect.Guard)
        guard.set(GuardRules((5300, 5301), None))
        guard.owner.close()
    interception = Interception(engine := host_with(sandbox, "o"), Path("absent"))
    (guards,) = interception.subparts
    guards._entries.mark_all_stale()
    ours, resolver = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with ours, resolver, patch.object(dns_redirect, "remove_guard", wraps=dns_redirect.remove_guard) as entry:
        interception._use(ours)
        await interception.before_start(str(sandbox), has_gateway=True)
        await guards.catch_up()
        assert not is_guarded(sandbox)
        engine.change([Change(Port, "p", None)])
        del interception._served[str(sandbox)]
        guards.redirect_removed(str(sandbox))
        await guards.catch_up()
    assert entry.call_count == had_guard


async def test_a_guard_follows_the_names_of_its_own_networks_only(sandbox) -> None:
    inspect(engine := host_with(sandbox, "r"), sandbox)
    (guards := Guards(engine, DockerDaemon(), served := {}))._entries.mark_all_stale()
    path = str(sandbox)
    served[path] = Intercepted(Origin(path, Upstream.HOST), (5300, 5301))
    await guards.catch_up()
    steps = ("other-id", 0, set()), ("docker-id", 1, {b"db"}), ("other-id", 1, set())
    for network, visits, names in steps:
        neighbour = ContainerDns("db", "elsewhere", (JoinedNetwork(network, "net", "", ("db",)),))
        engine.change([Change(ContainerDns, "db", neighbour)])
        with patch.object(guards, "_reconcile", wraps=guards._reconcile) as reconcile:
            await guards.catch_up()
        assert reconcile.call_count == visits
        assert guards._actual[path] == GuardRules((5300, 5301), frozenset({b"app", *names}))


async def test_a_full_guard_is_rewritten_only_for_a_name_that_it_has_room_for(sandbox) -> None:
    inspect(engine := host_with(sandbox, "r"), sandbox)
    served = {str(sandbox): Intercepted(Origin(str(sandbox), Upstream.HOST), (5300, 5301))}
    (guards := Guards(engine, DockerDaemon(), served))._entries.mark_all_stale()
    crowd = tuple(f"c{number}" for number in range(300))
    for names, writes in ((crowd, 1), (("a-longer-name",), 0), (("db",), 1)):
        neighbour = ContainerDns(names[0], "elsewhere", (JoinedNetwork("docker-id", "web", "", names),))
        engine.change([Change(ContainerDns, names[0], neighbour)])
        with patch.object(guards, "_set", wraps=guards._set) as write:
            await guards.catch_up()
        assert write.call_count == writes
    assert not engine.faults.reported


async def test_a_running_container_keeps_its_queries_until_the_resolver_has_listed_its_ports(sandbox) -> None:
    inspect(engine := host_with(sandbox, "r"), sandbox)
    (guards := Guards(engine, DockerDaemon(), {}))._entries.mark_all_stale()
    await guards.catch_up()
    assert not is_guarded(sandbox)


@pytest.mark.parametrize(
    ("fields", "is_early", "server", "reason"),
    [
        ({"has_net_admin": True}, False, "192.0.2.53", "it has NET_ADMIN"),
        ({"has_net_admin": True, "upstream": Upstream.PLAIT}, True, "127.0.0.53", None),
        ({}, True, "127.0.0.53", "before version 28"),
        ({}, True, "2001:db8::53", "before version 28"),
        ({}, True, "192.0.2.53", None),
        ({}, False, "127.0.0.53", None),
    ],
)
async def test_the_status_names_a_container_that_could_pass_its_guard(
    monkeypatch, sandbox, fields, is_early, server, reason
) -> None:
    monkeypatch.setattr(host_dns, "_read", lambda _: f"nameserver {server}\n")
    (daemon := DockerDaemon()).upstream, daemon.find = Upstream.HOST, lambda: None
    (link := sandbox.with_name("ba9876543210")).symlink_to("not-yet" if is_early else sandbox)
    (guards := Guards(engine := host_with(link, "r"), daemon, {}))._entries.mark_all_stale()
    guards.note_start(str(link), has_gateway=True)
    link.unlink()
    link.symlink_to(sandbox)
    inspect(engine, link, **fields)
    await guards.catch_up()
    shown = str(engine.faults.reported)
    assert reason in shown and "'app' has restricted DNS" in shown if reason else not engine.faults.reported


def test_the_set_of_diverted_questions_is_bounded_but_reserves_no_memory(sandbox: Path) -> None:
    with patch.object(nft.Table, "request", autospec=True, side_effect=nft.Table.request) as request:
        made = namespaces.inside(sandbox, dns_redirect.redirect)
    listed = namespaces.output("nsenter", f"--net={sandbox}", "nft", "list sets")
    made.close()
    assert "size 65535" in listed
    (fields,) = (call.args[2] for call in request.call_args_list if call.args[1] == nft._NEW_SET)
    assert 9 not in fields  # NFTA_SET_DESC, which has the size
