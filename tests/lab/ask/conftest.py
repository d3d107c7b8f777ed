"""Two networks whose endpoints are asked for, joined by a router: web (number 1) and db (number 2)."""

from collections.abc import Iterator

import pytest
from tests.lab.routing.conftest import Routed

from plait.flows.pipeline import Table
from plait.intent import Intent
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import Network, ReachMode
from plait.model.security.policy import Action


class Asked(Routed):
    """See the module's docstring."""

    def __init__(self, lab: Lab) -> None:
        super().__init__(lab)
        router = self.router()
        self.web, self.db = self.network(1, router), self.network(2, router, mtu_bytes=1300)
        self.set_reach(self.web, ReachMode.ASK)
        self.set_reach(self.db, ReachMode.ASK)

    def set_reach(self, network: Network, mode: ReachMode) -> None:
        self.run(lambda intent: intent.networks.set(network.id, reach=mode))

    async def group(self, intent: Intent, name: str) -> None:
        """Make a group that lets everything pass. Its rules may name earlier ones."""
        self._groups.insert(0, (await intent.groups.create(name, ingress=Action.ALLOW)).id)


def knows(one: Endpoint, other: Endpoint) -> bool:
    """Whether the switch of `one` has the way to `other`."""
    flows = one.host.switch.ofctl("dump-flows", "br-int", f"table={Table.L2.value},dl_dst={other.mac}")
    return "priority=100" in flows


def lost(sender: Endpoint, address: str, *, count: int = 1) -> int:
    """Return how many pings are lost, none of which is repeated."""
    return sender.ping(address, count=count, interval_s=0.0005, wait_s=5).lost


@pytest.fixture
def asked(lab: Lab) -> Iterator[Asked]:
    made = Asked(lab)
    yield made
    wait_until(lambda: not lab.differences(), "switches, agents and fresh compiles agree")
    made.remove()
