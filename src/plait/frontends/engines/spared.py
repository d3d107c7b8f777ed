"""The containers that ran at the upgrade from 0.5.0, whose default left their images' labels in force.

Rule 1: at each start after 0.5.0 the host notes the open ports of its containers. A port lasts for one run,
so the next start of such a container is refused. A port that 0.5.0 had closed stays closed.
Rule 2: a guest has no port of its own. It is spared with its owner, until it starts again.
Rule 3: another value of `image_labels` empties the note, so a later `refuse` closes running containers.
Rule 4: a spared container is a problem once all hosts are upgraded, and a notice before.
"""

import time
from collections.abc import Iterable, Iterator

from plait.agent.frontend import Site
from plait.agent.options.services import ImageLabels
from plait.frontends.engines.containers import Container
from plait.frontends.engines.identity import certain
from plait.frontends.engines.labels import ImageLabel
from plait.model.entities import LiveHost, Port
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.security.policy import CLOSED, Group
from plait.model.view.records import Change, SparedPorts
from plait.reach.api import all_upgraded
from plait.store import keys
from plait.store.api import StoreUnavailable


class SparedContainers:
    """Keeps the record `SparedPorts`. It is in the view, because that is all that a controller remembers."""

    def __init__(self, site: Site) -> None:
        self._site = site

    @property
    def record(self) -> SparedPorts:
        return self._site.engine.view.get(SparedPorts, "") or SparedPorts()

    def settle(self) -> None:
        """Write the record, or drop the ports that are gone. Raises StoreUnavailable without a replica."""
        engine, replica, records = self._site.engine, self._site.own.replica, self._site.own.records
        if not replica.ready.is_set() or (
            replica.outage and keys.bound.prefix(records.host) not in records.stored
        ):
            raise StoreUnavailable("this host's ports are not known yet")
        before = engine.view.get(SparedPorts, "")
        if self._site.config.image_labels is not ImageLabels.REFUSE:
            record = SparedPorts()
        elif before is not None:
            record = SparedPorts(frozenset(filter(records.port, before.ids)), before.since)
        else:
            ports = records.find_all(Port, keys.bound.prefix(records.host))
            ids = frozenset(port.id for port in ports if port.namespace and not self.is_closed(port))
            record = SparedPorts(ids, time.time() if ids else 0)
        if record != before:
            engine.change([Change(SparedPorts, "", record)])

    def is_closed(self, port: Port) -> bool:
        closed = self._site.own.records.items.get(keys.name(Group.kind, port.project, CLOSED))
        return closed is not None and closed.value.decode() in port.groups

    def has(self, ports: Iterable[str], *, guest_since: float = 0) -> bool:
        """Whether the container with these ports (ids) is spared, or its guest that is there since a time."""
        return not self.record.ids.isdisjoint(ports) and guest_since <= self.record.since

    def faults(self, container: Container) -> Iterator[Fault]:
        """Yield a fault for each member whose next start will change, by rule 4."""
        if not self.has(endpoint.port for endpoint in container.endpoints):
            return
        of_podman = [given for endpoint in container.endpoints for given in endpoint.options.of_image]
        for member in container.members:
            refused = () if member.unknown_filter else certain((*member.settings.of_image, *of_podman))
            yield from (self._fault(member.name, given, "network") for given in refused)
            if member.of_routes and member.traefik:
                yield self._fault(member.name, member.of_routes, "routes from Plait")

    def _fault(self, container: str, given: ImageLabel, loss: str) -> Fault:
        problem = fault_kinds.IMAGE_LABEL_SPARED(
            container=container, loss=loss, image=given.image, label=given.label
        )
        if all_upgraded(self._site.engine.view.all(LiveHost)):
            return problem
        return fault_kinds.IMAGE_LABEL(image=given.image, label=given.label).with_remedy(problem.remedy)
