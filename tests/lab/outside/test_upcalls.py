"""New connections by an uplink stay in the kernel."""

from tests.lab.observe.conftest import do
from tests.lab.outside.north_south import floating
from tests.lab.outside.ways import Inside, exit_of
from tests.support.traffic.upcalls import PORT, Connections, needs_kernel

from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4, FAR_V6
from plait.lab.waiting import wait_until
from plait.model.entities import Network

pytestmark = needs_kernel


def test_snat_and_floating_ips(lab: Lab, internet: Network, inside: Inside) -> None:
    end, far = inside.endpoint("h1"), lab.outside.far
    Connections(end.namespace, FAR_V4, [far]).assert_cached(lab)
    with floating(lab, internet, end) as addresses:
        for own, other in zip(addresses.values(), (FAR_V4, FAR_V6), strict=True):
            Connections(far, own, [end.namespace]).assert_cached(lab)
            Connections(end.namespace, other, [far]).assert_cached(lab)


def test_a_published_service_from_inside(lab: Lab, internet: Network, inside: Inside) -> None:
    """This path has the most recirculations, and the kernel limits them, too."""
    do(lab, "group create counted", f"rule add counted --protocol tcp --port {PORT}")
    client, *servers = (inside.endpoint(host, groups=("counted",)) for host in ("h1", "h1", "h2"))
    do(
        lab,
        f"service create counted --network {inside.network.id} --port {PORT}",
        *(f"backend add counted {server.name}" for server in servers),
        f"publish --service counted --network {internet.id} {PORT}",
    )
    address = wait_until(lambda: exit_of(lab, "h1", internet), "h1 has an address").address(4)
    Connections(client.namespace, address, [server.namespace for server in servers]).assert_cached(lab)
    do(lab, "service delete counted --force")
