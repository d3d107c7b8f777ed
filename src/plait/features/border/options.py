"""The options of a host's border: its address, and the limit of its imported routes."""

from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_interface
from typing import Annotated

from plait.agent.options.option import ConfigError, FeatureOptions, Option
from plait.features.border.model import is_routable
from plait.model import checks


@dataclass(frozen=True, kw_only=True)
class BorderOptions(FeatureOptions):
    """Options for the border."""

    border_address: Annotated[
        str | None,
        Option(
            "This host's address for its BGP sessions and for plain VXLAN to foreign machines. It can be on "
            "[a second NIC, a loopback or a VPN's device](../how-to/evpn.md#use-another-address), and may "
            "appear after the agent has started. The reach plane `evpn` does not use it. A prefix length "
            "is ignored.",
            automatic="the underlay address",
        ),
    ] = None
    bgp_max_routes: Annotated[
        int,
        Option(
            "The most routes of BGP neighbors that this host uses, in all shared networks and routers. "
            "Further routes get no flows, and `plait status` reports them. No session ends.",
            unit="routes",
            low=1,
            high=1_000_000,
        ),
    ] = 20_000

    def check(self) -> None:
        if self.border_address is None:
            return
        try:
            address = _address_in(self.border_address)
        except checks.Invalid as error:
            raise ConfigError(error) from None
        if not is_routable(address):
            raise ConfigError(
                f"option border_address: other machines can't reach {self.border_address}",
                "choose a unicast address that is neither link-local nor in 127.0.0.0/8",
            )

    @property
    def address(self) -> str | None:
        """`border_address` as BGP and the kernel write it."""
        return self.border_address and _address_in(self.border_address)


def _address_in(text: str) -> str:
    """Return an address without the prefix length that `ip address` shows with it. Raises Invalid."""
    with suppress(ValueError):
        if "%" not in text:
            return str(ip_interface(text).ip)
    return str(checks.ip(text, "option border_address"))


OPTIONS = BorderOptions
