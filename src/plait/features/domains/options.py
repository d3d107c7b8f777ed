"""The options of rules with domains."""

from dataclasses import dataclass
from typing import Annotated

from plait.agent.options.option import FeatureOptions, Option

MIN_GRACE_S = 5
"""A client has at least this long after a TTL to connect, even on a host that has reached a limit."""


@dataclass(frozen=True, kw_only=True)
class DomainOptions(FeatureOptions):
    """Options for rules with domains."""

    domain_grace_s: Annotated[
        int,
        Option(
            "How long a rule with a domain allows an address after its TTL and its last connection, for "
            "clients that cache answers longer.",
            unit="seconds",
            low=MIN_GRACE_S,
            high=604_800,
        ),
    ] = 3600


OPTIONS = DomainOptions
