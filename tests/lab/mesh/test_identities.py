"""A member whose record names another host's address in the mesh does not receive that host's tunnels."""

import pytest
from msgspec.structs import replace
from tests.lab.conftest import lab_name
from tests.lab.mesh.devices import at_device

from plait.cluster.admission import pins
from plait.diagnose.status import overview
from plait.intent import Intent
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.cluster.membership import Admission
from plait.model.codec import decode, encode
from plait.model.underlay.mesh import MeshHost
from plait.net.devices import wireguard
from plait.store import keys
from plait.store.api import Put

pytestmark = pytest.mark.slow


async def pin_h2_and_name_its_address(intent: Intent) -> MeshHost:
    store, key = intent.store, keys.mesh_host("h2")
    member = Admission(host="h2", public_key="00", permit="", address="192.0.2.2", expires_at=0, signed_by="")
    await store.commit([], [Put(keys.admitted("h2"), encode(member))])
    await pins.pin(store)
    owner = decode(MeshHost, (await store.get([key])).items[key].value)
    await store.commit(
        [], [Put(keys.mesh_host("a"), encode(replace(owner, name="a", public_key="E" * 43 + "=")))]
    )
    return owner


def test_a_host_that_knows_neither_record_believes_the_pinned_one() -> None:
    with Lab.up(lab_name(), hosts=2, encryption=True) as lab:

        def is_reported() -> bool:
            verdict = lab.frontend.run(lambda intent: overview(intent.store)).verdict
            return any(problem.name == "h1" and "belongs to host h2" in problem.text for problem in verdict)

        lab.host("h2").start_agent()
        lab.wait_ready("h2")
        owner = lab.frontend.run(pin_h2_and_name_its_address)
        lab.host("h1").start_agent()
        lab.wait_ready("h1")
        wait_until(is_reported, "h1 reports the refused record")
        lab.network("blue", "10.0.0.0/24")
        one, two = (lab.endpoint(f"on-{name}", network="blue", host=name) for name in lab.hosts)
        wait_until(lambda: one.ping(two.v4).lost == 0, "the endpoints reach each other")
        assert list(at_device(lab, lab.host("h1"), wireguard.state).peers) == [owner.public_key]
