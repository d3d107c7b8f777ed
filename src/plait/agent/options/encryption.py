"""Encryption between hosts: the mesh, below the tunnels."""

from dataclasses import dataclass
from ipaddress import IPv4Network
from typing import Annotated, cast

from plait.agent.options.option import ConfigError, Option
from plait.model import checks
from plait.model.mesh import NEW_NETWORK, NEW_PORT, Encryption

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

    @property
    def mesh(self) -> IPv4Network:
        """`mesh_network` as a prefix."""
        return cast(IPv4Network, checks.prefix(self.mesh_network))

    def check_encryption(self) -> None:
        """Raises ConfigError."""
        try:
            network = checks.prefix(self.mesh_network)
        except checks.Invalid as error:
            raise ConfigError(f"option mesh_network: {error}") from None
        if network.version != 4 or not SHORTEST_PREFIX <= network.prefixlen <= LONGEST_PREFIX:
            raise ConfigError(
                f"option mesh_network = {self.mesh_network!r} is not suitable: choose an IPv4 prefix from "
                f"/{SHORTEST_PREFIX} to /{LONGEST_PREFIX}, like {NEW_NETWORK}"
            )
