"""Options for a host's part in the cluster: its name, store and state, leases, reach planes, and timeouts."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

from plait.agent.options.option import ConfigError, Option
from plait.model import checks
from plait.reach.gossip.options import DEFAULT_PORT
from plait.reach.opening import Plane

_LEAST_SILENCE_S = 0.5


@dataclass(frozen=True, kw_only=True)
class HostOptions:
    """Options for the host's name, store and state."""

    host: Annotated[
        str,
        Option(
            "The name of this host in the cluster. Ports are bound to the name, so a renamed host loses "
            "its ports. If two agents have the same name, the second waits until the first has stopped.",
            automatic="the host's name, up to the first dot",
        ),
    ] = "{hostname}"
    store: Annotated[
        str,
        Option(
            "The URL of the database that holds all intent. All agents and commands must use the same one: "
            "`sqlite:///path` for one machine, `etcd://host:2379,…` (`etcds://` with TLS) for a cluster. "
            "Also `redis://`, `postgresql://`, `ovsdb://`, `zookeeper://` and `nats://`.",
        ),
    ] = "sqlite:///var/lib/plait/plait.db"
    state_dir: Annotated[
        Path,
        Option(
            "The folder for this host's state cache (the last view). Without the cache, an agent that "
            "starts while the store is unavailable can do nothing.",
        ),
    ] = Path("/var/lib/plait")
    socket: Annotated[
        Path,
        Option(
            "The unix socket on which the agent answers this host's commands. Only the agent's user may "
            "connect.",
        ),
    ] = Path("/run/plait/agent.sock")

    def check_host(self) -> None:
        """Raises ConfigError."""
        try:
            checks.name(self.host, "option host")
        except checks.Invalid as error:
            raise ConfigError(str(error)) from None


@dataclass(frozen=True, kw_only=True)
class ClusterOptions:
    """Options for leases, reach planes and timeouts."""

    lease_ttl_s: Annotated[
        float,
        Option(
            "Time from this host's last heartbeat until other hosts consider it dead, or only its agent "
            "down (`unattended`) if its switch still answers them. A lower value detects a dead agent "
            "sooner, but a host or store that stalls for that long is taken for dead. The agent sends "
            "four heartbeats in this time.",
            unit="seconds",
            low=2,
            high=300,
        ),
    ] = 8.0
    host_silence_s: Annotated[
        float,
        Option(
            "Time for which another host's switch may leave this host's probes unanswered. If two hosts "
            "get no answer for that long, the unreachable host is withdrawn at most 1 s later, unless its "
            "agent objects through the store. A lower value also withdraws hosts that only stall. With 0, "
            "this host neither probes nor is probed, and only `lease_ttl_s` applies to it.",
            unit="seconds",
            low=0,
            high=300,
        ),
    ] = 1.5
    self_checks: Annotated[
        bool,
        Option(
            "Probe the tunnels to other hosts and the gateways of uplinks every few seconds, and repeat "
            "the checks of `plait doctor` that concern only this host. `plait status` shows the findings. "
            "Without this option, a closed firewall or an unreachable gateway is not reported, and a "
            "gateway host whose uplink is silent keeps its routers.",
        ),
    ] = True
    reach: Annotated[
        tuple[Plane, ...],
        Option(
            "The reach planes through which hosts announce their endpoints (see "
            "docs/how-to/reach-planes.md): `watch` uses the store, `gossip` runs directly between hosts "
            "and works while the store is unavailable, and `evpn` uses BGP (see `gobgp`).",
        ),
    ] = (Plane.WATCH,)
    ask_idle_s: Annotated[
        float,
        Option(
            "Idle time after which this host forgets an endpoint of a network with on-demand lookup "
            "(`--reach ask`). The next packet triggers a new lookup.",
            unit="seconds",
            low=1,
            high=86400,
        ),
    ] = 600.0
    gossip_port: Annotated[
        int,
        Option(
            "The UDP and TCP port for gossip. It must be the same on all hosts, and open between their "
            "underlay addresses.",
            unit="port number",
            low=1,
            high=65535,
        ),
    ] = DEFAULT_PORT
    gossip_seeds: Annotated[
        tuple[str, ...],
        Option(
            "Other hosts that gossip, as `address:port`. They are needed only by a new host that starts "
            "while the store is unavailable.",
            automatic="the hosts in the store",
        ),
    ] = ()
    gobgp: Annotated[
        str,
        Option(
            "The API of this host's GoBGP, as `<address>:<port>`, for the reach plane `evpn`. Let GoBGP "
            "listen only locally (its `--api-hosts`), because any client of the API can redirect traffic.",
        ),
    ] = "127.0.0.1:50051"
    unannounced_vteps: Annotated[
        tuple[str, ...],
        Option(
            "For the reach plane `evpn`: the addresses from which foreign VTEPs send tunnels, besides those "
            "that BGP announces, or `none`. Each of them can send into every network of this host.",
            automatic="`none`; a host that has run 0.5.0 accepts all senders, and `plait status` reports it",
        ),
    ] = ()
    reach_grace_s: Annotated[
        float,
        Option(
            "Time that each host has after a store outage to send a heartbeat, before its endpoints are "
            "withdrawn. It should exceed `lease_ttl_s`. A higher value also keeps the endpoints of hosts "
            "that died during the outage for longer.",
            unit="seconds",
            low=0,
            high=3600,
        ),
    ] = 15.0
    bfd_interval_ms: Annotated[
        int,
        Option(
            "Interval of BFD packets between gateway hosts and the hosts that use them for egress. After "
            "three missed packets, the next gateway host takes over. If two hosts differ, the longer "
            "interval applies. A session takes 0.6 % of a core at 100 ms.",
            unit="milliseconds",
            low=50,
            high=1000,
        ),
    ] = 200
    bundle_flows: Annotated[
        int,
        Option(
            "Maximum number of flows that are changed in one atomic bundle. A higher value needs fewer "
            "bundles, but the userspace datapath forwards nothing during a bundle: 1,000 flows take about "
            "4 ms, and 10,000 take 17 ms.",
            unit="flows",
            low=1,
            high=10_000,
        ),
    ] = 1000
    stopped_ttl_s: Annotated[
        float,
        Option(
            "Time for which other hosts keep sending to this host after its agent was stopped cleanly, "
            "because its switch still forwards. A host that shuts down is withdrawn at once. A host that "
            "is powered off after its agent was stopped is withdrawn after this time.",
            unit="seconds",
            low=2,
            high=86400,
        ),
    ] = 3600.0
    unattended_ttl_s: Annotated[
        float,
        Option(
            "Time for which this host keeps sending to another host whose agent has crashed or lost the "
            "store, as long as that host's switch answers probes. That host applies no new rules in the "
            "meantime. With 0, or without probes (`host_silence_s`), it is withdrawn when its lease "
            "expires.",
            unit="seconds",
            low=0,
            high=86400,
        ),
    ] = 3600.0

    def check_cluster(self) -> None:
        """Raises ConfigError."""
        if 0 < self.host_silence_s < _LEAST_SILENCE_S:
            raise ConfigError(
                f"option host_silence_s: {self.host_silence_s:g} would mistake a few lost packets for an "
                "unreachable host",
                f"choose {_LEAST_SILENCE_S:g} or more, or 0 for no probes",
            )
        for seed in self.gossip_seeds:
            host, _, port = seed.rpartition(":")
            try:
                checks.ip(host.removeprefix("[").removesuffix("]"))
                is_right = port.isdecimal() and 0 < int(port) < 65536
            except checks.Invalid:
                is_right = False
            if not is_right:
                raise ConfigError(
                    f"option gossip_seeds: {seed!r} is not an address and port",
                    "write it like 172.16.0.1:7947 or [fd00::1]:7947",
                )
