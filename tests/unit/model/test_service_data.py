"""The machines that may start a service with data, and the announcements that count."""

import pytest
from msgspec.structs import replace

from plait.model.cluster.grants import Grant
from plait.model.compose.applications import (
    Application,
    ApplicationService,
    DataContents,
    DataCopy,
    DataMount,
    Machine,
)
from plait.model.compose.service_data import ServiceData, is_data
from plait.model.entities import Endpoint, Network

H1, H2, REINSTALLED = Machine("h1", "a"), Machine("h2", "b"), Machine("h1", "c")


def data_on_h1(*placed: str) -> ServiceData:
    service = ApplicationService(name="db", hosts=placed, networks=("back",), grant=Grant(names=("Sql",)))
    copy = DataCopy(service="db", host="h1", machine_id="a")
    return ServiceData(Application(id="a", name="shop", services=(service,), data_copies=(copy,)), "db")


@pytest.mark.parametrize(
    ("placed", "starting"),
    [((), {H1}), (("h1",), {H1}), (("h2",), {H1}), (("h2", "h3"), {H1}), (("h1", "h2"), {H1, H2})],
)
def test_only_the_machine_with_the_data_and_further_placed_hosts_need_no_handover(placed, starting):
    data = data_on_h1(*placed)
    assert {machine for machine in (H1, H2, REINSTALLED) if not data.needs_handover(machine)} == starting


def test_the_later_handover_counts_whatever_the_clocks_show():
    first = data_on_h1("h2").handed_to(H2, now=500, term=0)
    assert (first.is_superseded(H1), first.is_superseded(H2)) == (True, False)
    assert data_on_h1("h1").remembering(first.holder).hosts == ["h2"]
    second = first.handed_to(Machine("h2", "d"), now=100, term=0)
    assert second.remembering(first.holder) == second


@pytest.mark.parametrize(
    ("host", "network", "names", "is_hidden"),
    [
        ("h2", "default/back", "shop-db-2", True),
        ("h2", "default/front", "db shop_db_1", True),
        ("h2", "default/back", "db sql", True),
        ("h1", "default/back", "db shop-db-1", False),
        ("h2", "other/back", "db shop-db-1", False),
        ("h2", "default/back", "blog-db-1 db sql", False),
        ("h2", "default/back", "shop-db-run-12 sql", False),
        ("h2", "default/back", "db", False),
        ("h2", "default/front", "db sql", False),
    ],
)
def test_only_the_services_containers_on_other_hosts_are_hidden(host, network, names, is_hidden):
    project, name = network.split("/")
    endpoint = Endpoint(network="n", port="p", mac="02:00:00:00:00:01", host=host, names=tuple(names.split()))
    assert (
        data_on_h1("h1").hides(endpoint, Network(id="n", name=name, project=project, vni=5001)) == is_hidden
    )


def test_sockets_and_the_systems_files_are_no_data():
    sources = ("/srv/db", "/runner", "/run/udev", "/srv/php.sock", "/etc/localtime", "/dev/dri")
    assert [source for source in sources if is_data("bind", source)] == ["/srv/db", "/runner"]


def test_the_last_of_several_copies_counts_as_a_handover():
    shrunk = data_on_h1("h2").also_on(["h2"]).observed(H2, ["/data"], runs=True)
    assert data_on_h1("h1").remembering(shrunk.holder).hosts == ["h2"]
    assert shrunk.observed(H2, ["/data"], runs=True) == shrunk


def test_a_stopped_container_gives_a_late_host_no_copy():
    data = data_on_h1("h1", "h2")
    assert data.observed(H2, ["/data"], runs=False).needs_move(H2)
    assert not data.observed(H2, ["/data"], runs=True).needs_move(H2)


def test_a_former_host_leaves_its_record_as_it_is():
    copy = DataCopy(service="db", host="h1", machine_id="a", paths=("/data",), first_hosts=("h2",))
    data = ServiceData(replace(data_on_h1("h3").application, data_copies=(copy,)), "db")
    assert data.observed(H1, ["/data"], runs=True) == data


def test_recorded_contents_hold_until_the_next_start_and_only_the_holder_records_them():
    mount = DataMount(path="/data", source="orders")
    measured = [replace(mount, contents=DataContents(read_at=100))]
    left = data_on_h1().left_on(H1, measured)
    assert left.mounted(H1, [mount], started_at=99).mounts == measured
    assert left.mounted(H1, [mount], started_at=101).mounts == [mount]
    assert left.handed_to(H2, now=1, term=0).mounts == [mount]
    assert data_on_h1().left_on(H2, measured) == data_on_h1()
