"""Options for a host's part in the cluster: leases, reach planes, and timeouts."""

from dataclasses import dataclass
from typing import Annotated

from plait.agent.options.option import ConfigError, Option
from plait.model import checks
from plait.reach.gossip.options import DEFAULT_PORT
from plait.reach.opening import Plane

_LEAST_SILENCE_S = 0.5


@dataclass(frozen=True, kw_only=True)
class ClusterOptions:
    """Options for leases, reach planes and timeouts."""

    lease_ttl_s: Annotated[
        float,
        Option(
            "Time from this host's last sign of life until the others count it as dead, or as unattended if "
            "its switch answers them. A lower one finds a dead agent sooner, but a host or store that is "
            "slow for as long passes for dead. A sign is sent after each quarter of it.",
            unit="seconds",
            low=2,
            high=300,
        ),
    ] = 8.0
    host_silence_s: Annotated[
        float,
        Option(
            "Time for which another host's switch may leave this host's probes unanswered. A host that two "
            "others miss for so long is withdrawn at most 1 s later, unless its agent objects by the store. "
            "A lower one also withdraws hosts that only stall. With 0 this host neither probes nor is "
            "probed, and only `lease_ttl_s` counts for it.",
            unit="seconds",
            low=0,
            high=300,
        ),
    ] = 1.5
    self_checks: Annotated[
        bool,
        Option(
            "Probe the tunnels to other hosts and the gateways of uplinks every few seconds, and repeat the "
            "checks of `plait doctor` that concern only this host. `plait status` shows the findings. "
            "Without it a closed firewall or a silent gateway goes unreported.",
        ),
    ] = True
    reach: Annotated[
        tuple[Plane, ...],
        Option(
            "The planes by which hosts announce their endpoints, one or several "
            "(see docs/how-to/reach-planes.md): "
            "`watch`, by the store; `gossip`, between hosts, also while the store is away; `evpn`, by BGP "
            "(see `gobgp`).",
        ),
    ] = (Plane.WATCH,)
    ask_idle_s: Annotated[
        float,
        Option(
            "Time without a packet after which this host forgets an endpoint of a network with `--reach "
            "ask`. The next packet asks for it again.",
            unit="seconds",
            low=1,
            high=86400,
        ),
    ] = 600.0
    gossip_port: Annotated[
        int,
        Option(
            "The port of gossip, UDP and TCP: the same on all hosts, and open between their underlay "
            "addresses.",
            unit="port number",
            low=1,
            high=65535,
        ),
    ] = DEFAULT_PORT
    gossip_seeds: Annotated[
        tuple[str, ...],
        Option(
            "Other hosts that gossip, as `address:port`. Only a new host that starts while the store is "
            "away needs them.",
            automatic="the hosts that the store knows of",
        ),
    ] = ()
    gobgp: Annotated[
        str,
        Option(
            "This host's GoBGP, as `<address>:<port>`, for the plane `evpn`. Let it listen on this host "
            "alone (its `--api-hosts`), because access to it can redirect traffic.",
        ),
    ] = "127.0.0.1:50051"
    reach_grace_s: Annotated[
        float,
        Option(
            "Time after an outage of the store for each host's first sign of life, before its endpoints "
            "are withdrawn. It should exceed `lease_ttl_s`; a longer one also keeps the endpoints of "
            "hosts that died meanwhile.",
            unit="seconds",
            low=0,
            high=3600,
        ),
    ] = 15.0
    bfd_interval_ms: Annotated[
        int,
        Option(
            "Interval of the signs of life (BFD) between gateway hosts and the hosts that leave by them. "
            "After three missed ones the next gateway host takes over; of two hosts the slower one "
            "counts. A session takes 0.6 % of a core at 100 ms.",
            unit="milliseconds",
            low=50,
            high=1000,
        ),
    ] = 200
    bundle_flows: Annotated[
        int,
        Option(
            "The most flows that are changed in one atomic step. Larger steps are fewer, but the "
            "userspace datapath forwards nothing meanwhile: 1,000 flows take about 4 ms, 10,000 take 17 "
            "ms.",
            unit="flows",
            low=1,
            high=10_000,
        ),
    ] = 1000
    stopped_ttl_s: Annotated[
        float,
        Option(
            "Time for which other hosts go on sending to this one after its agent was stopped on purpose, "
            "because its traffic goes on. A host that shuts down is forgotten at once; one that is "
            "switched off after a stop, after this time.",
            unit="seconds",
            low=2,
            high=86400,
        ),
    ] = 3600.0
    unattended_ttl_s: Annotated[
        float,
        Option(
            "Time for which this host goes on sending to another one whose agent has crashed or lost the "
            "store, as long as its switch answers probes. That host obeys no new rules meanwhile. With 0, or "
            "without probes (`host_silence_s`), it is withdrawn when its lease ends.",
            unit="seconds",
            low=0,
            high=86400,
        ),
    ] = 3600.0

    def check_cluster(self) -> None:
        """Raises ConfigError."""
        if 0 < self.host_silence_s < _LEAST_SILENCE_S:
            raise ConfigError(
                f"option host_silence_s: {self.host_silence_s:g} would take a few lost packets for a lost "
                f"host: choose {_LEAST_SILENCE_S:g} or more, or 0 for no probes"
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
                    f"option gossip_seeds: {seed!r} is no address and port: "
                    "write it like 172.16.0.1:7947 or [fd00::1]:7947"
                )
