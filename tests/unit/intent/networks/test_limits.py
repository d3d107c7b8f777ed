"""Rates and marks: how they are written, and what they are for."""

from tests.unit.intent.outside import routed_out

from plait.intent import Intent, NotFound
from plait.intent.networks.qos import QosChange, QosTarget
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.entities import Port
from plait.model.networks.qos import MAX_KBIT_S, Qos
from plait.store import keys
from plait.store.memory import MemoryStore


async def test_limits_keep_options_that_are_not_given(intent: Intent, store: MemoryStore) -> None:
    await routed_out(intent)
    await intent.hosts.create("h1")
    port = await intent.ports.set("a", host="h1")
    limits = intent.limits
    await limits.set(QosTarget.PORT, "a", QosChange(ingress=(10_000, 2_000), egress=(500, None)))
    after = await limits.set(QosTarget.PORT, "a", QosChange(egress=(600, None), dscp=46))
    assert after.qos == Qos(ingress_kbit_s=10_000, ingress_burst_kbit=2_000, egress_kbit_s=600, dscp=46)
    bound = keys.bound("h1", port.id)
    assert decode(Port, (await store.get([bound])).items[bound].value).qos == after.qos
    after = await limits.set(QosTarget.PORT, "a", QosChange(ingress=(20_000, None)))
    assert after.qos == Qos(ingress_kbit_s=20_000, egress_kbit_s=600, dscp=46)
    await limits.set(QosTarget.PORT, "a", QosChange(ingress=None, egress=None))
    assert (await limits.get(QosTarget.PORT, "a")).qos == Qos(dscp=46)
    assert (await limits.set(QosTarget.PORT, "a", QosChange(dscp=None))).qos is None
    await limits.set(QosTarget.PORT, "a", QosChange(dscp=1))
    assert (await limits.unset(QosTarget.PORT, "a")).qos is None


async def test_networks_and_floating_addresses_are_limited_too(intent: Intent, refused) -> None:
    await routed_out(intent)
    limits, slow = intent.limits, QosChange(egress=(1_000, None))
    assert (await limits.set(QosTarget.NETWORK, "web", slow)).qos == Qos(egress_kbit_s=1_000)
    await intent.floating.create("ext", port="a", name="f")
    assert (await limits.set(QosTarget.FLOATING, "203.0.113.2", slow)).qos == Qos(egress_kbit_s=1_000)
    assert (await intent.floating.get("f")).port is not None
    await intent.ports.delete("a")
    assert (await intent.floating.get("f")).qos == Qos(egress_kbit_s=1_000)
    assert (await limits.set(QosTarget.NETWORK, "ext", slow)).qos == Qos(egress_kbit_s=1_000)
    assert (await limits.set(QosTarget.FLOATING, "f", QosChange(dscp=1))).qos == Qos(
        egress_kbit_s=1000, dscp=1
    )
    (router,) = await intent.routers.list()
    await limits.set(QosTarget.ROUTER, router.name, slow)
    assert (await intent.routers.set(router.id, title="kept")).qos == Qos(egress_kbit_s=1_000)
    await refused(limits.set(QosTarget.PORT, "nope", slow), NotFound, "there is no port 'nope'")
    await refused(limits.unset(QosTarget.FLOATING, "nope"), NotFound, "there is no floating IP 'nope'")
    for wrong in ((0, None), (1, 0), (MAX_KBIT_S + 1, None)):
        await refused(
            limits.set(QosTarget.PORT, "b", QosChange(egress=wrong)), Invalid, "is out of range: choose 1"
        )
    await refused(limits.set(QosTarget.PORT, "b", QosChange(dscp=64)), Invalid, "DSCP 64 is out of range")
    assert QosChange().of(None) is None
    assert QosChange().of(Qos(dscp=1)) == Qos(dscp=1)
