"""The conditions that have to hold within a minute after every fault."""

from collections.abc import Callable

from tests.soak.stage import Stage
from tests.soak.users import Users
from tests.soak.witnesses import NETWORK

from plait.intent import Intent, audit
from plait.lab.endpoint import Endpoint
from plait.lab.errors import LabError
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from plait.model.entities import PortState

SETTLE_S = 60.0


def judge(stage: Stage, users: Users) -> None:
    """Raises AssertionError with what does not hold."""
    lab = stage.lab
    users.settle()
    _holds("every port is up", lambda: lab.frontend.run(lambda intent: _not_up(intent, users)))
    _holds("a new container of Docker works", lambda: not stage.container_reaches(NETWORK, "on-h1"))
    _holds("the store is sound", lambda: lab.frontend.run(lambda intent: audit(intent.store)))
    _holds("agents, fresh compiles and switches agree", lab.differences)
    _holds("who shall reach each other does", lambda: _unreached(users.by_network()))
    crossed = _crossed(users.by_network())
    assert not crossed, f"reached across networks: {crossed}"


def _holds(what: str, wrong: Callable[[], object]) -> None:
    """`wrong()` becomes empty within the time to settle."""
    last: object = None

    def nothing() -> bool:
        nonlocal last
        last = wrong()
        return not last

    try:
        wait_until(nothing, what, timeout_s=SETTLE_S, every_s=0.2)
    except LabError as error:
        raise AssertionError(f"{error}: {last}") from None


async def _not_up(intent: Intent, users: Users) -> list[str]:
    """Return the ports that are not reported as `up`, with their states; an error may pass."""
    ports = list(users.ports.values())
    statuses = await intent.ports.statuses(ports)
    return [
        f"{port.name} on {port.host}: {status.reason if (status := statuses.get(port.id)) else 'no status'}"
        for port in ports
        if port.id not in statuses or statuses[port.id].state is not PortState.UP
    ]


def _unreached(networks: dict[str, list[Endpoint]]) -> list[str]:
    return [
        f"{one.name} reaches only {got} of {len(others)} in {network}"
        for network, members in networks.items()
        for one in members
        if (others := [other.address for other in members if other is not one])
        and (got := _answered(one, others)) < len(others)
    ]


def _crossed(networks: dict[str, list[Endpoint]]) -> list[str]:
    """Addresses that only other networks have must be silent."""
    crossed: list[str] = []
    for network, members in networks.items():
        own = {member.address for member in members}
        foreign = sorted(
            {other.address for name, others in networks.items() if name != network for other in others} - own
        )
        crossed += [
            f"{one.name} of {network} got answers from {foreign}"
            for one in members
            if foreign and _answered(one, foreign)
        ]
    return crossed


def _answered(one: Endpoint, addresses: list[str]) -> int:
    return Pinger(one.namespace, addresses, interval_s=0.002).run(count=len(addresses), wait_s=0.3).received
