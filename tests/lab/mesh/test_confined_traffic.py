"""The honest traffic of a confined host that does not go from one endpoint's address to another's."""

import sys

import pytest
from tests.lab.conftest import lab_name
from tests.lab.mesh.devices import address_of
from tests.lab.outside.north_south import Tenant, downloads, published, wait_open
from tests.lab.outside.test_published import at, own
from tests.lab.outside.ways import external, wait_leads_out
from tests.support.traffic.datagrams import UdpEcho, udp_ask

from plait.diagnose.why import Question, why_from_outside
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until
from plait.model.cluster.grants import Confinement, NetworkGrant
from plait.model.codec import encode
from plait.model.security.policy import Protocol
from plait.store import keys
from plait.store.api import Put

pytestmark = pytest.mark.slow

_FORWARD = """
import asyncio, sys
from plait.features.forward.callback import StoreConnector
from plait.features.forward.spec import ForwardSpec
from plait.store.open import open_store
from plait.runtime.tasks import closed_after

async def check(url, port):
    async with closed_after(open_store(url)) as store:
        await StoreConnector(store, "default", "root").check(ForwardSpec((), 0, port, 80))

asyncio.run(check(*sys.argv[1:]))
"""


def test_it_uses_another_hosts_gateway_published_ports_and_forwarding() -> None:
    with Lab.up(lab_name(), hosts=2, encryption=True, outside=True) as lab:
        lab.start_agents()
        h1, internet, far = lab.host("h1"), external(lab), lab.outside.far
        plain, by_gateway = Tenant(lab, internet), Tenant(lab, internet, hosts=("h1",))
        server, client, other = plain.endpoint("h2"), by_gateway.endpoint("h2"), plain.endpoint("h1", last=11)
        grant = NetworkGrant(addresses=(server.v4, server.v6), names=("*",))
        networks = dict.fromkeys((plain.network, by_gateway.network), grant)
        record = Confinement(host="h2", mesh_address=address_of(lab, lab.host("h2")), networks=networks)
        lab.frontend.run(lambda intent: intent.store.commit([], [Put(keys.confined("h2"), encode(record))]))
        wait_until(lambda: "tun_src" in h1.switch.ofctl("dump-flows", "br-int", "table=1"), "h1 checks h2")
        wait_until(
            lambda: f"saddr {record.mesh_address} counter" in h1.run("nft", "list", "ruleset"),
            "h1 filters h2",
        )
        wait_until(lambda: all(len(at(lab, internet, host)) == 2 for host in lab.hosts), "hosts are outside")

        wait_leads_out(client)
        h1.run(sys.executable, "-c", _FORWARD, lab.settings.agents_store_url, server.name)
        with published(lab, internet, server, "8053:53/udp"), published(lab, internet, server, "8080:80/tcp"):
            for version, address in at(lab, internet, "h1").items():
                behind = own(server, version), 80
                wait_open(lab, server, address, 8080, behind)
                assert downloads(far, server.namespace, address, port=8080, behind=behind, size=1 << 16)
                with UdpEcho(server.namespace, own(server, version), port=53):
                    assert all(udp_ask(far, address, bytes(size), port=8053) for size in (10, 3000))
            assert lab.differences() == {}

        with published(lab, internet, other, "8081:80/tcp"):
            question, address = Question(protocol=Protocol.TCP, number=8081), at(lab, internet, "h2")[4]
            verdict = lab.frontend.run(
                lambda intent: why_from_outside(intent.store, FAR_V4, address, question)
            )
            assert verdict.reason.startswith("host 'h2' is confined, so it forwards clients outside only")
