"""Values that several kinds have, as canonical text: two spellings of one value are no difference."""

from dataclasses import dataclass
from typing import Self

from plait.intent.networks.qos import QosChange
from plait.manifest.kinds.fields import option
from plait.model import checks, spelling
from plait.model.qos import Qos, Way
from plait.model.topology import span

TITLE = "Display title, which need not be unique."
EXTERNAL = "External network: NAME or PROJECT/NAME."
TRUTHS = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}


def address(text: str) -> str:
    return str(spelling.address(text))


def prefix(text: str) -> str:
    return str(checks.prefix(text.strip()))


def name(text: str) -> str:
    return checks.name(text, "name")


def covers(prefix: str, address: str) -> bool:
    return span(prefix).covers(span(address))


def port_mapping(number: int, target: int, protocol: str) -> str:
    return f"{number}/{protocol}" if target == number else f"{number}:{target}/{protocol}"


def duration(text: str) -> str:
    return duration_text(milliseconds(text))


def milliseconds(text: str) -> int:
    return round(spelling.seconds(text) * 1000)


def duration_text(time_ms: int) -> str:
    """Return a time in the largest unit that gives a whole number."""
    units = (("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1))
    return next(f"{time_ms // size}{unit}" for unit, size in units if time_ms % size == 0)


def _rate(text: str) -> str | None:
    return _rate_text(spelling.rate(text))


def _rate_text(limit: tuple[int, int | None] | None) -> str | None:
    return None if limit is None else "/".join(spelling.rate_text(kbit) for kbit in limit if kbit is not None)


@dataclass(frozen=True, kw_only=True)
class Limits:
    """Rate limits and the DSCP mark."""

    ingress: str | None = option(None, "RATE[/BURST] at which the endpoint receives, like 100mbit.", _rate)
    egress: str | None = option(None, "RATE[/BURST] at which the endpoint sends, like 10mbit/2mbit.", _rate)
    dscp: int | None = option(None, "DSCP of sent packets: 0 to 63, or a name like af41.", spelling.dscp)

    @classmethod
    def of(cls, qos: Qos | None) -> Self:
        if qos is None:
            return cls()
        ingress, egress = (_rate_text(qos.limit(way)) for way in (Way.INGRESS, Way.EGRESS))
        return cls(ingress=ingress, egress=egress, dscp=qos.dscp)

    @property
    def change(self) -> QosChange:
        """The change that turns any limits into these."""
        ingress, egress = (
            None if each is None else spelling.rate(each) for each in (self.ingress, self.egress)
        )
        return QosChange(ingress=ingress, egress=egress, dscp=self.dscp)


NO_LIMITS = Limits()
