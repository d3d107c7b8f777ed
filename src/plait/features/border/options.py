"""The option that limits a host's imported routes."""

from dataclasses import dataclass
from typing import Annotated

from plait.agent.options.option import FeatureOptions, Option


@dataclass(frozen=True, kw_only=True)
class BorderOptions(FeatureOptions):
    """Options for the border."""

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


OPTIONS = BorderOptions
