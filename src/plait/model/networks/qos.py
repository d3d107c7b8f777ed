"""Quality of service: rate limits and DSCP marks for an endpoint's traffic."""

from enum import StrEnum
from typing import NamedTuple

import msgspec

from plait.model import checks
from plait.model.checks import Invalid

MAX_KBIT_S = 0xFFFFFFFF
MAX_DSCP = 63


class TrafficDirection(StrEnum):
    """Direction of traffic: the endpoint receives it (ingress) or sends it (egress)."""

    INGRESS = "ingress"
    EGRESS = "egress"


class Limit(NamedTuple):
    """A rate and its burst; `burst_kbit` None: a burst that suits the rate."""

    kbit_s: int
    burst_kbit: int | None


class Qos(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """Rates in kbit/s (1,000 bit), bursts in kbit; None: no limit, or a burst that suits the rate.

    `egress` is what the endpoint sends, `ingress` what it receives. `dscp` marks what it sends (RFC 2474).
    """

    ingress_kbit_s: int | None = None
    ingress_burst_kbit: int | None = None
    egress_kbit_s: int | None = None
    egress_burst_kbit: int | None = None
    dscp: int | None = None

    def __post_init__(self) -> None:
        for what, rate, burst in (
            ("ingress", self.ingress_kbit_s, self.ingress_burst_kbit),
            ("egress", self.egress_kbit_s, self.egress_burst_kbit),
        ):
            for number in (rate, burst):
                if number is not None and not 1 <= number <= MAX_KBIT_S:
                    raise Invalid(f"{what} of {number} kbit is out of range", f"choose 1 to {MAX_KBIT_S}")
            if burst is not None and rate is None:
                raise Invalid(f"{what} burst of {burst} kbit has no rate", "give one too")
        checks.in_range(self.dscp, 0, MAX_DSCP, "DSCP")

    def limit(self, way: TrafficDirection) -> Limit | None:
        """Return the limit of a direction; None if there is none."""
        if way is TrafficDirection.INGRESS:
            rate, burst = self.ingress_kbit_s, self.ingress_burst_kbit
        else:
            rate, burst = self.egress_kbit_s, self.egress_burst_kbit
        return None if rate is None else Limit(rate, burst)
