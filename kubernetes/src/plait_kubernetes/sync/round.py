"""One comparison of Kubernetes with the store."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from plait.intent import Intent, IntentError, Stale
from plait.model.checks import Invalid
from plait.model.entities import Network, Port
from plait_kubernetes.api import Api
from plait_kubernetes.mirror import Mirror
from plait_kubernetes.objects import Cluster, Ref, Refusal


@dataclass(frozen=True)
class Round:
    """`cluster` stays as it was at the start. `mirror` follows the writes of `intent`."""

    api: Api
    cluster: Cluster
    intent: Intent
    mirror: Mirror
    network: Network
    refusals: list[Refusal] = field(default_factory=list)

    def ports(self) -> list[Port]:
        """Return the ports of the pods' network."""
        return [each for each in self.mirror.all(Port) if each.network == self.network.id]

    @contextmanager
    def refusing(self, *subjects: Ref, effect: str = "", is_warning: bool = False) -> Iterator[None]:
        """Note a refusal of the block, and go on: one object must not hold up the others.

        Stale is no refusal: it ends the round, and the next one tries again.
        """
        try:
            yield
        except Stale:
            raise
        except (IntentError, Invalid) as error:
            text = f"{effect}, because {error}" if effect else str(error)
            self.refusals.extend(Refusal(each, text, is_warning) for each in subjects)
