"""Two hosts with the real frontend for Docker, and an operator with the real commands, in virtual time."""

import asyncio
import inspect
import random
from itertools import permutations
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.histories.test_docker import VERSIONS, Host
from tests.histories.test_stores import rush
from tests.support.restrictions import GROUPS, HOSTS, NETWORKS, SERVICES, Box, Record

from plait.intent import Intent, egress
from plait.model import numbers
from plait.model.security.policy import Direction, Group, Protocol, Rule
from plait.model.security.verdict import Attempt, RemoteSets, judge
from plait.operations.operation import Context
from plait.operations.project import groups, networks, ports, qos, restrictions, rules
from plait.store import keys
from plait.store.memory import MemoryStore

_COMMANDS = {
    command.name: command
    for command in (
        *(groups.group, networks.network, ports.port, qos.qos, restrictions.restrictions),
        *(rules.rule, rules.connect, rules.disconnect, rules.connections),
    )
}


class Operator(Context):
    project, form, store_url, agent_socket, vnis, bundle = "default", "json", "", "", numbers.vnis(), None

    def __init__(self, store, remarks):
        super().__init__()
        self._store, self._remarks = store, remarks

    def open_store(self):
        return self._store

    def send(self, output):
        self._remarks.append(output.line)


class OperatedHost(Host):
    def __init__(self, site, name, version):
        self.site = site
        super().__init__(site.intent, site.chance, {}, version, name, str(site.folder / name))

    def check_filter(self, container):
        self.site.check(starting=container)


class Site:
    """`boxes`: the record's view of each container, by its id."""

    def __init__(self, seed, folder):
        random.seed(seed)
        self.chance, self.folder = random.Random(seed), folder
        self.intent, self.record, self.boxes, self.remarks = Intent(MemoryStore()), Record(), {}, []
        self.hosts = {}

    async def install(self, version):
        await egress.enable_host_uplink(self.intent.store)
        for name in HOSTS:
            await self.intent.hosts.create(name)
            host = self.hosts[name] = OperatedHost(self, name, version)
            for number, network in enumerate(NETWORKS, 1):
                await host.docker.create_network(network, f"10.{number}.0.0/24")
        await self.settle()

    async def settle(self):
        await asyncio.sleep(4)
        for host in self.hosts.values():
            await host.docker.finish()

    async def plait(self, line):
        """Run a command, and return its value when the hosts have read its changes."""
        name, *words = line.removeprefix("plait ").split()
        command = _COMMANDS[name]
        while hasattr(command, "commands"):
            command = command.commands[words.pop(0)]
        given = command.make_context(name, words).params
        result = await command.work(Operator(self.intent.store, self.remarks), **given)
        await asyncio.sleep(1)
        return result.value

    async def create_groups(self):
        for line in GROUPS:
            await self.plait(line)

    async def run(self, name, host="h1", networks=("back",), labels=None):
        """Replace the container with that name on a host."""
        docker = self.hosts[host].docker
        for former in [container for container in docker.containers.values() if container.name == name]:
            await docker.stop(former, remove=True)
        project, _, service = SERVICES.get(name, "").partition("/")
        of_compose = {"project": project, "service": service, "oneoff": "False", "container-number": "1"}
        own = {f"com.docker.compose.{key}": value for key, value in of_compose.items() if service}
        container = docker.create(name, own | (labels or {}), networks)
        self.boxes[container.id] = Box(name, host, SERVICES.get(name, ""))
        await docker.start(container)
        await asyncio.sleep(3)
        return container

    def host_of(self, container):
        return self.hosts[self.boxes[container.id].host]

    async def restart(self, container):
        await self.host_of(container).docker.stop(container)
        await self.host_of(container).docker.start(container)
        await asyncio.sleep(3)

    def containers(self):
        return [container for host in self.hosts.values() for container in host.docker.containers.values()]

    def port(self, container, network="back"):
        """Return a container's port as its host has it."""
        endpoint = container.endpoints.get(network)
        return endpoint and self.host_of(container).agent.ports().get(endpoint["MacAddress"])

    def passes(self, sender, receiver, network="back"):
        """Whether both hosts pass a connection. Gossip tells each of them the groups of the other end."""
        near, far = self.port(sender, network), self.port(receiver, network)
        if not (near and far and near.enabled and far.enabled):
            return False
        attempt = Attempt(source=near.ips[0], target=far.ips[0], protocol=Protocol.TCP, number=80)
        sets = RemoteSets({port.ips[0]: frozenset(port.groups) for port in (near, far)}, {})
        for container, port, direction in (
            (sender, near, Direction.EGRESS),
            (receiver, far, Direction.INGRESS),
        ):
            records = self.host_of(container).agent.own.records
            own = [records.find(Group, keys.group(id)) for id in port.groups]
            rules = [rule for id in port.groups for rule in records.find_all(Rule, keys.rule.prefix(id))]
            if (
                None in own
                or not judge(port, direction, attempt, groups=own, rules=rules, sets=sets).is_allowed
            ):
                return False
        return True

    def check(self, *, starting=None, exactly=False):
        """No sender passes that the record forbids. `exactly`: all others pass, unless one was renamed."""
        running = [each for each in self.containers() if each.state == "running" or each is starting]
        for network in NETWORKS:
            present = {each.id: each for each in running if self.port(each, network)}
            for id, container in present.items():
                box, port = self.boxes[id], self.port(container, network)
                is_closed = any(self._is_closing(container, group) for group in port.groups)
                is_limited = self.record.has("limited", box, network)
                assert port.qos or is_closed or not is_limited, f"{box} has no rate limit in {network}"
                assert not exactly or box.former_names or is_limited == bool(port.qos), box
            for one, other in permutations(present, 2):
                sender, receiver = self.boxes[one], self.boxes[other]
                is_allowed = self.record.allows(sender, receiver, network)
                passes = self.passes(present[one], present[other], network)
                assert is_allowed or not passes, f"{sender} reaches {receiver} in {network}"
                if exactly and not (sender.former_names or receiver.former_names):
                    assert passes or not is_allowed, f"{sender} does not reach {receiver} in {network}"

    def _is_closing(self, container, id):
        group = self.host_of(container).agent.own.records.find(Group, keys.group(id))
        return group is not None and group.name == "plait-closed"


def on_site(scenario):
    """Make a test of a coroutine that gets a `Site`."""

    async def run(arguments, folder):
        seed = arguments.get("seed", 0)
        site = Site(seed, folder)
        try:
            await site.install(VERSIONS[seed % len(VERSIONS)])
            await scenario(site, **arguments)
        finally:
            for host in site.hosts.values():
                host.agent.kill()

    def test(**arguments):
        with TemporaryDirectory() as folder:
            rush(run(arguments, Path(folder)))

    test.__signature__ = inspect.Signature(list(inspect.signature(scenario).parameters.values())[1:])
    return test
