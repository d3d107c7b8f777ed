"""The cluster in which histories run, and the steps that change it.

    network front:  client (h1), near (h1), across (h2)      `client` and `across` can move
    network back:   routed (h2)
    outside:        far

`service` has `near`, `across` and `routed` as backends. All but one are drained, so that no hash decides.
`outer` is a service for `far`. `floating` leads to `near`, and `published` to `routed`. Ports are filtered.
"""

import signal
import time
from functools import partial

from tests.lab.fast_path.histories import ageing, busy
from tests.lab.outside.north_south import FAR
from tests.lab.outside.ways import exit_of, external, lead_network_out, lead_out

from plait.intent import Intent
from plait.intent.external.publishing import parse_number
from plait.intent.policy.barriers import wait_in_force
from plait.intent.services.service_spec import ServiceSpec
from plait.lab import netns
from plait.lab.lab import Lab
from plait.lab.switch import run
from plait.lab.waiting import wait_until
from plait.model.entities import DEFAULT_PROJECT
from plait.model.routing.external import V6Egress
from plait.model.security.policy import Direction, Protocol
from plait.model.services import ServicePort
from plait.net.ovs.vswitch.types import KERNEL

BACKEND_PORT, PLAIN_PORT, CLOSED_PORT, ALIAS_PORT = 80, 81, 82, 8080
"""No service has the plain port. The alias is a service's second port for the backends' one."""
BACKENDS = ("near", "across", "routed")
HOMES = {"client": "h1", "near": "h1", "across": "h2", "routed": "h2"}
FULL_MTU_BYTES = 1450
_AGENT = {"unattended_ttl_s": None}
"""A host without its agent keeps its traffic, as on servers."""
_SHORTEST_TIMEOUT_S = 30


def build(lab: Lab) -> None:
    """Fill a new lab of two hosts with uplinks."""
    lab.start_agents(**_AGENT)
    front = lab.network("front", "10.1.0.0/24", "fd00:1::/64")
    lab.network("back", "10.2.0.0/24", "fd00:2::/64")
    router = lead_network_out(lab, front, external(lab, "internet"), v6=V6Egress.NAT66)

    async def prepare(intent: Intent) -> None:
        for subnet in await intent.subnets.list("back"):
            await intent.interfaces.add(router.id, subnet.id)
        await intent.groups.create("all", isolated=True)
        await intent.rules.add("all", Direction.INGRESS, protocol=Protocol.ICMP)
        await _allow(intent)

    async def offer(intent: Intent) -> None:
        targets = {BACKEND_PORT: BACKEND_PORT, ALIAS_PORT: BACKEND_PORT, CLOSED_PORT: CLOSED_PORT}
        ports = tuple(ServicePort(Protocol.TCP, *each) for each in targets.items())
        for service, backends in (("service", BACKENDS), ("outer", FAR.values())):
            await intent.services.create(ServiceSpec(name=service, network="front", ports=ports))
            for backend in backends:
                await intent.backends.add(service, backend)
        for version in FAR:
            await intent.floating.create("internet", port="near", version=version)
        number = parse_number(f"{ALIAS_PORT}:{BACKEND_PORT}")
        await intent.published.publish(number, network="internet", port="routed")

    lab.frontend.run(prepare)
    for name, host in HOMES.items():
        lead_out(
            lab.endpoint(name, network="back" if name == "routed" else "front", host=host, groups=("all",))
        )
    lab.frontend.run(offer)
    for name in (*HOMES, "far"):
        # A socket in TIME_WAIT accepts or refuses a reused port by random numbers.
        sysctls = {"ipv4/tcp_max_tw_buckets": 0, "ipv4/tcp_no_metrics_save": 1}
        netns.configure(lab.namespace_of(name)[0], sysctls)


async def _allow(intent: Intent) -> None:
    if all(rule.name != "tcp" for rule in await intent.rules.list("all")):
        ports = BACKEND_PORT, CLOSED_PORT
        await intent.rules.add("all", Direction.INGRESS, name="tcp", protocol=Protocol.TCP, ports=ports)


class World:
    """A lab that `build` has filled. Each change returns when it is in force."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.ends = lab.endpoints()
        self.is_in_kernel = lab.settings.datapath == KERNEL
        self._residents = [self.ends["near"], self.ends["routed"]] if lab.settings.fast_path else []
        self._learning_since_ns = 0
        self.namespaces = {name: lab.namespace_of(name)[0] for name in (*HOMES, "far")}
        self.addresses = {name: end.addresses for name, end in self.ends.items()}
        self.addresses["far"] = tuple(FAR.values())
        read = lab.frontend.run
        self.addresses |= {each.name: each.ips for each in read(lambda intent: intent.services.list())}
        self.addresses["floating"] = tuple(
            each.address for each in read(lambda intent: intent.floating.list())
        )
        internet = read(lambda intent: intent.networks.get("internet"))
        for name, host in (("h1", "h1"), ("published", "h2")):
            snat = wait_until(partial(exit_of, lab, host, internet), f"{host} has SNAT addresses")
            self.addresses[name] = tuple(each.address for each in snat.addresses)

    def address(self, name: str, version: int) -> str:
        return next(each for each in self.addresses[name] if (":" in each) == (version == 6))

    def name_of(self, address: str) -> str:
        return next((name for name, own in self.addresses.items() if address in own), address)

    def counted(self, outcome: str) -> int:
        """Return the packets that the fast path has "sent" or "copied" since the agents started."""
        return sum(host.ask("status")["fast_path"].get(outcome, 0) for host in self.lab.hosts.values())

    def past_switch(self, name: str) -> int:
        """Return the packets that an endpoint has sent on the fast path."""
        end = self.ends[name]
        return end.host.ask("drop_counters", port=end.record.port)["past_switch"]["sent_packets"]

    def restore(self) -> None:
        """Undo the changes of an earlier history."""
        self.lab.start_agents(**_AGENT)
        self.lab.frontend.run(_allow)
        for name, host in HOMES.items():
            if self.ends[name].host.name != host:
                self.move(name, host)
        self.mtu(FULL_MTU_BYTES)
        for namespace in self.namespaces.values():
            netns.configure(namespace, {"ipv4/route/flush": 1})
            run(("ip", "-n", namespace, "-6", "route", "flush", "cache"))
        self.backend("near")
        self._pass_switches()

    # -- steps

    def deny(self) -> None:
        self.lab.frontend.run(lambda intent: intent.rules.remove("all", "tcp"))
        self._wait_in_force()

    def allow(self) -> None:
        self.lab.frontend.run(_allow)
        self._wait_in_force()

    def backend(self, name: str) -> None:
        """Drain the other backends."""

        async def drain(intent: Intent) -> None:
            for each in BACKENDS:
                await intent.backends.drain("service", each, draining=each != name)

        self.lab.frontend.run(drain)
        self._wait_in_force()

    def mtu(self, size: int) -> None:
        """Set the MTU of the network `back`, and that of the last hop to `far`."""
        self.lab.frontend.run(lambda intent: intent.networks.set("back", mtu_bytes=size))
        netns.ip_batch([f"link set eth0 mtu {size}"], namespace=self.namespaces["routed"])
        routes = [f"route replace {address} dev far mtu lock {size}" for address in FAR.values()]
        netns.ip_batch(routes, namespace=self.lab.outside.namespace)
        self._wait_in_force()

    def move(self, name: str, host: str) -> None:
        self.ends[name].migrate(host)
        self._pass_switches()
        self._wait_in_force()

    def kill_agent(self, host: str) -> None:
        self.lab.host(host).kill_agent()

    def start_agents(self) -> None:
        self.lab.start_agents(**_AGENT)
        self._wait_in_force()

    def stop_agent(self, host: str) -> None:
        self.lab.host(host).kill_agent(signal.SIGTERM)

    def learn(self) -> None:
        for end in self._residents:
            busy.wait_learning(end)
        self._learning_since_ns = time.monotonic_ns()

    def assume_busy(self) -> None:
        for end in self._residents if self.is_in_kernel else ():
            busy.assume_busy_beside(end)

    def admit(self) -> None:
        """Wait for the admission of the connections that were busy since `learn`."""
        for end in self._residents:
            busy.wait_admitted(end, self._learning_since_ns)

    def restart_switch(self, host: str) -> None:
        self.lab.host(host).restart_vswitchd()
        self._pass_switches()
        self.start_agents()

    def rest(self, seconds: int) -> None:
        for end in self._residents:
            if end.host.agent is not None and not self.is_in_kernel:
                wait_until(partial(ageing.has_introduced_all, end), "the tracker knows all connections")
        self._pass_switches()
        for end in self._residents:
            (busy.rest if self.is_in_kernel else ageing.age_fast_path)(end, seconds)
        if seconds > _SHORTEST_TIMEOUT_S:
            self.expire(seconds)

    def expire(self, seconds: int) -> None:
        """Age only the trackers. They also remove a closed connection early, at a SYN from its port."""
        for host in self.lab.hosts.values():
            ageing.expire_tracked(host, seconds)

    def _wait_in_force(self) -> None:
        self.lab.frontend.run(
            lambda intent: wait_in_force(intent.store, DEFAULT_PROJECT, "all", timeout_s=90), timeout_s=100
        )

    def _pass_switches(self) -> None:
        """Ping all servers. A switch reads a device in order, so it has then handled all earlier packets."""
        for name in (*BACKENDS, "far"):
            for address in self.addresses[name]:
                reaches = partial(self.ends["client"].reaches, address)
                wait_until(reaches, f"{name} answers", of=self.lab.journal.processes())
