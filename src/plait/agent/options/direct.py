"""The transport `direct`: this host's addresses on the underlay."""

from dataclasses import dataclass
from hashlib import blake2b
from typing import Annotated

from plait.agent.options.option import ConfigError, Option
from plait.model import checks
from plait.model.segments import DirectLink, DirectRange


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
            prefixes = [checks.prefix(each) for each in self.direct_ranges]
            ranges = tuple(
                DirectRange(str(each), gateways.get(each.version, ""), nats.get(each.version, ""))
                for each in prefixes
            )
            digest = blake2b(" ".join((host, *self.direct_ranges)).encode(), digest_size=5).digest()
            return DirectLink(self.direct_physical, f"02:{digest.hex(':')}", ranges) if ranges else None
        except checks.Invalid as error:
            raise ConfigError(f"option direct_ranges: {error}") from None

    def _by_family(self, option: str, addresses: tuple[str, ...]) -> dict[int, str]:
        """Return an option's addresses by their family, of which there is a range. Raises ConfigError."""
        versions = {6 if ":" in each else 4 for each in self.direct_ranges}
        found: dict[int, str] = {}
        for text in addresses:
            try:
                address = checks.ip(text)
            except checks.Invalid as error:
                raise ConfigError(f"option {option}: {error}") from None
            if address.version not in versions - found.keys():
                raise ConfigError(
                    f"option {option}: {address} belongs to no range: name one address for each family of "
                    "direct_ranges"
                )
            found[address.version] = str(address)
        return found
