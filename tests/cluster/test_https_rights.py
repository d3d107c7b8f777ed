"""A member's role in a real etcd permits all that the label `plait.http` and a proxy write."""

import pytest

from plait.features.https.label import LABEL
from plait.features.https.model import GROUP, HTTP_PORT, HTTPS_PORT, PROXY_NETWORK, PROXY_PROJECT
from plait.features.https.proxy.addresses import PUBLIC
from plait.features.https.states import overviews, proxies
from plait.frontends.engines import labels, serving
from plait.frontends.engines.provisioning import give_up
from plait.intent import Intent, PortSpec, audit, egress
from plait.intent.external.publishing import PortNumber
from plait.model.codec import encode
from plait.model.entities import LiveHost
from plait.model.services import Declaration
from plait.store import keys
from plait.store.api import Put

pytestmark = pytest.mark.slow

NAME = "shop.example.com"


async def test_a_member_creates_and_removes_the_records_of_a_label_and_of_its_proxy(cluster):
    store = cluster.opened(await cluster.member("h1"))
    await cluster.until_roles("h1", "member", "host:h1")
    own, shared = Intent(store), Intent(store, project=PROXY_PROJECT)
    await own.hosts.create("h1")
    alive = LiveHost(name="h1", vtep="192.0.2.1")
    await store.commit([], [Put(keys.host("h1"), encode(alive))])
    uplink = await egress.enable_host_uplink(cluster.store)

    network = await shared.networks.create(PROXY_NETWORK, subnets=[str(each) for each in PUBLIC.values()])
    await egress.connect(shared, network, router=None, external=uplink.id)
    public = await shared.ports.create(PortSpec(name="proxy-h1", network=network.id, host="h1"))
    numbers = [PortNumber(HTTP_PORT), PortNumber(HTTPS_PORT)]
    await shared.published.publish_all(numbers, network=uplink.id, port=public.id, host="h1")

    async def join(port, settings):
        service = await serving.service_for(own, port, settings)
        await own.declarations.declare(service.id, port.id, Declaration(ports=settings.ports))
        return service

    web = await own.networks.create("web", subnets=["10.0.0.0/24"])
    app = await own.ports.create(PortSpec(name="app", network="web", host="h1"))
    await LABEL.apply(own, NAME, labels.read({"plait.http": NAME}), [app], join)
    await own.groups.create(GROUP, isolated=True)
    await own.ports.create(PortSpec(network="web", host="h1", groups=(GROUP,), is_auxiliary=True))
    assert [each.host for each in await proxies(store)] == ["h1"]
    assert [(each.name, each.problems) for each in await overviews(store)] == [(NAME, ())]

    await own.ports.delete_all([app])
    await shared.ports.delete_all([public])
    await give_up(own, web.id)
    await give_up(shared, network.id)
    assert await overviews(store) == ()
    assert [each.id for each in (*await own.networks.list(), *await shared.networks.list())] == [uplink.id]
    assert await audit(store) == []
