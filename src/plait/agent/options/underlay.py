"""The paths below the tunnels: the WireGuard mesh, and this host's addresses for the transport `direct`."""

from dataclasses import dataclass
from hashlib import blake2b
from ipaddress import IPv4Network
from typing import Annotated, cast

from plait.agent.options.option import ConfigError, Option
from plait.model import checks
from plait.model.networks.segments import DirectLink, DirectRange
from plait.model.underlay.mesh import NEW_NETWORK, NEW_PORT, Encryption, host_address

SHORTEST_PREFIX, LONGEST_PREFIX = 8, 28


@dataclass(frozen=True, kw_only=True)
class EncryptionOptions:
    """Options for the WireGuard mesh."""

    encryption: Annotated[
        Encryption,
        Option(
            "Encrypt all traffic between hosts (`wireguard`), or trust the network between them (`off`). "
            "The value must be the same on all hosts, because hosts with different values can't reach each "
            "other. `migrate` moves a running cluster from `off` to encryption host by host, and keeps its "
            "MTU. See docs/how-to/encryption.md.",
        ),
    ] = Encryption.OFF
    mesh_port: Annotated[
        int,
        Option(
            "With `encryption`, the UDP port on which this host receives encrypted traffic. Each host "
            f"announces its own port. `plait cluster init` gives the hosts of a new cluster {NEW_PORT}, "
            "unless their plait.toml has this option.",
            unit="port number",
            low=1,
            high=65535,
            first_file_wins=True,
        ),
    ] = 51820
    mesh_network: Annotated[
        str,
        Option(
            "With `encryption`, the IPv4 prefix from which each host gets its address in the WireGuard "
            "mesh. It must be unused elsewhere, and the same on all hosts. `plait cluster init` gives a "
            f"new cluster {NEW_NETWORK}, or the value of `--mesh-network`. Tailscale drops packets from "
            "100.64.0.0/10.",
        ),
    ] = "100.64.0.0/16"
    advertised_addresses: Annotated[
        tuple[str, ...],
        Option(
            "With `encryption`, further addresses at which other hosts reach this one, such as the public "
            "address that a provider translates. See docs/how-to/addresses.md.",
            automatic="none: `underlay_address`, or without that option the addresses of all NICs",
        ),
    ] = ()
    path_mtu_bytes: Annotated[
        int,
        Option(
            "With `encryption`, the largest packet that this host assumes to reach all others, even if its "
            "routes allow more. `plait cluster init` gives the hosts of a new cluster 1500, or the value of "
            "`--path-mtu`, unless their plait.toml has this option.",
            unit="bytes",
            low=1280,
            high=65535,
            first_file_wins=True,
        ),
    ] = 65535

    @property
    def mesh(self) -> IPv4Network:
        """`mesh_network` as a prefix."""
        return cast(IPv4Network, checks.prefix(self.mesh_network))

    def check_encryption(self) -> None:
        """Raises ConfigError."""
        try:
            for address in self.advertised_addresses:
                host_address(address, "option advertised_addresses:")
        except checks.Invalid as error:
            raise ConfigError(str(error)) from None
        try:
            network = checks.prefix(self.mesh_network)
        except checks.Invalid as error:
            raise ConfigError(f"option mesh_network: {error}") from None
        if network.version != 4 or not SHORTEST_PREFIX <= network.prefixlen <= LONGEST_PREFIX:
            raise ConfigError(
                f"option mesh_network = {self.mesh_network!r} is not suitable",
                f"choose an IPv4 prefix from /{SHORTEST_PREFIX} to /{LONGEST_PREFIX}, like {NEW_NETWORK}",
            )


@dataclass(frozen=True, kw_only=True)
class DirectOptions:
    """Options for the transport `direct`."""

    direct_ranges: Annotated[
        tuple[str, ...],
        Option(
            "For networks with the transport `direct`: one prefix per IP version that lies in the link's "
            "subnet, and that nothing else uses. Each endpoint gets one of its addresses. With a single "
            "address, each connection gets a number instead. Ignored with `encryption`. See "
            "docs/how-to/direct.md.",
            automatic="none: tunnels only",
        ),
    ] = ()
    direct_gateways: Annotated[
        tuple[str, ...],
        Option(
            "The router on the link of `direct_ranges`, one per IP version. Packets for a host with other "
            "gateways are sent to it.",
            automatic="none: all hosts are on one link",
        ),
    ] = ()
    direct_nat: Annotated[
        tuple[str, ...],
        Option(
            "Behind NAT, the address at which other hosts reach a single address of `direct_ranges`, one "
            "per IP version.",
            automatic="none: there is no NAT",
        ),
    ] = ()
    direct_physical: Annotated[
        str,
        Option("The physical network in `bridge_mappings` that is the link of `direct_ranges`."),
    ] = "underlay"

    def link_of(self, host: str) -> DirectLink | None:
        """Return the link that these options describe; None without a range. Raises ConfigError."""
        try:
            gateways = self._by_family("direct_gateways", self.direct_gateways)
            nats = self._by_family("direct_nat", self.direct_nat)
            prefixes = [checks.prefix(prefix) for prefix in self.direct_ranges]
            ranges = tuple(
                DirectRange(str(prefix), gateways.get(prefix.version, ""), nats.get(prefix.version, ""))
                for prefix in prefixes
            )
            digest = blake2b(" ".join((host, *self.direct_ranges)).encode(), digest_size=5).digest()
            return DirectLink(self.direct_physical, f"02:{digest.hex(':')}", ranges) if ranges else None
        except checks.Invalid as error:
            raise ConfigError(f"option direct_ranges: {error}") from None

    def _by_family(self, option: str, addresses: tuple[str, ...]) -> dict[int, str]:
        """Return an option's addresses by their family, of which there is a range. Raises ConfigError."""
        versions = {6 if ":" in prefix else 4 for prefix in self.direct_ranges}
        by_family: dict[int, str] = {}
        for text in addresses:
            try:
                address = checks.ip(text)
            except checks.Invalid as error:
                raise ConfigError(f"option {option}: {error}") from None
            if address.version not in versions - by_family.keys():
                raise ConfigError(
                    f"option {option}: {address} belongs to no range",
                    "name one address for each family of direct_ranges",
                )
            by_family[address.version] = str(address)
        return by_family
