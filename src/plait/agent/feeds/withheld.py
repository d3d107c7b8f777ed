"""Keeps endpoints out of the view that their hosts announce, but that must not be reached.

A host that returns after a partition may gossip long before it learns that its database was replaced.
"""

from collections.abc import Callable, Iterable

from plait.agent.feeds.confined import ScreenedEndpoints
from plait.model.entities import Endpoint
from plait.model.view.records import Change


class WithheldEndpoints:
    """Passes all other endpoints on to `screened`. A withheld one follows when the condition changes."""

    def __init__(self, screened: ScreenedEndpoints) -> None:
        self._screened = screened
        self._withheld: dict[str, Endpoint] = {}
        self._is_unwanted: Callable[[Endpoint], bool] = lambda endpoint: False

    def withhold(self, is_unwanted: Callable[[Endpoint], bool]) -> None:
        """Replace the condition, and judge all endpoints again."""
        self._is_unwanted = is_unwanted
        changes = []
        for network in self.networks():
            for id, endpoint in self.of(network).items():
                if is_unwanted(endpoint) != (id in self._withheld):
                    changes.append(Change(Endpoint, id, endpoint))
        if changes:
            self.change(changes)

    def of(self, network: str) -> dict[str, Endpoint]:
        """Return a network's endpoints as they were announced."""
        withheld = {id: endpoint for id, endpoint in self._withheld.items() if endpoint.network == network}
        return self._screened.of(network) | withheld

    def networks(self) -> set[str]:
        """Return the ids of the networks with endpoints."""
        return self._screened.networks().union(endpoint.network for endpoint in self._withheld.values())

    def change(self, changes: Iterable[Change]) -> None:
        """Apply changes of endpoints."""
        passed = []
        for change in changes:
            if isinstance(change.value, Endpoint) and self._is_unwanted(change.value):
                self._withheld[change.id] = change.value
                passed.append(Change(Endpoint, change.id, None))
            else:
                self._withheld.pop(change.id, None)
                passed.append(change)
        self._screened.change(passed)
