"""A confined host leaves the holds of sites to a manager, which would report each of its attempts."""

import pytest
from tests.unit.intent.test_label_objects import confine, declare, project, report

from plait.cluster.confinement import upkeep
from plait.features.https.model import PLAIN
from plait.intent import PortSpec, Taken
from plait.intent.label_objects import end_unused
from plait.model.engines.label_needs import LabelNeed
from plait.store import keys

pytestmark = pytest.mark.ci
NAME = "shop.example.com"


async def test_a_confined_host_neither_takes_nor_ends_a_site_and_holds_none_by_its_workload():
    intent = await project()
    own = await confine(intent)
    old, new = await declare(intent, "pr-old"), await declare(intent, "pr-new")
    first, second = [
        await intent.ports.create(PortSpec(network="web", host="h1", workload="shop/web")) for _ in range(2)
    ]
    await intent.http_routes.declare(NAME, service=old.id, port=80, container=first.id)
    await intent.ports.delete_all([first])
    await report(intent, LabelNeed("default", new.name, new.network, NAME, "shop/web", PLAIN.digest))
    with pytest.raises(Taken):
        await own.http_routes.declare(NAME, service=new.id, port=80, container=second.id)
    await end_unused(own, host="h1")
    assert (await intent.http_routes.get(NAME)).is_stopped
    await upkeep.end_for_confined(intent.store, [keys.label_needs("h1")])
    assert await intent.http_routes.list() == []
