"""Each module of `plait.migrations` has a test here, whose data a release has stored.

A test's name begins with that of its module. It fails without the migration, and repeats it.
"""

import gzip
import json
import pkgutil
import re
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace
from tests.releases.migrations.record import RELEASES, recorded
from tests.releases.readings import replica, unpacked
from tests.unit.agent.scene import running
from tests.unit.agent.test_hidden_targets import PRIVATE, SHOP, firewall, judged  # noqa: F401
from tests.unit.cluster.test_membership import written
from tests.unit.docker.server import on_server
from tests.unit.docker.test_placement import of_service
from tests.unit.docker.test_plugin import call_plugin, plugin  # noqa: F401
from tests.unit.frontends.sites import Relay, site_of

from plait import migrations
from plait.agent.engine import Engine
from plait.agent.frontend import Site
from plait.agent.options.config import Config
from plait.agent.punts.learning import Learning
from plait.agent.state_cache import RecalledView, from_disk, to_disk
from plait.agent.state_cache_journal import DiskView
from plait.api.tls import OwnCertificate
from plait.cli.cluster.managers import update_units
from plait.cluster import files as cluster_files
from plait.cluster import services
from plait.cluster.etcd import etcd
from plait.cluster.files import Files
from plait.docker.containers.without_uplink import ContainersWithoutUplink
from plait.docker.driver.networks import DockerNetworks
from plait.features.alerts.model import JournalRecord
from plait.frontends.attachments import Attachments
from plait.intent import Intent, audit
from plait.intent.restrictions import NamedRestrictions
from plait.intent.services.declarations import is_declared
from plait.migrations import etcd_unit, gateway_bridge, restrictions
from plait.migrations.virtual_ips import EarlierVirtualIps
from plait.model import codec
from plait.model.compose.applications import Application, ApplicationService, DataMount
from plait.model.compose.service_data import ServiceData
from plait.model.engines.docker import OVERRIDE_FILE
from plait.model.entities import Port
from plait.model.services import Declaration, DeclaredPublication
from plait.model.view.lens import Lens
from plait.model.view.records import Change, LearnedAddresses, SparedPorts
from plait.net.devices import links
from plait.net.host_uplink import forwarding
from plait.net.processes import programs
from plait.store import keys
from plait.store.api import Delete, Put, Store
from plait.store.memory import MemoryStore
from plait.store.reads import portions

DAY_S = 86400


def test_each_migration_is_in_the_map_and_has_a_test() -> None:
    modules = sorted(module.name for module in pkgutil.iter_modules(migrations.__path__))
    assert sorted(re.findall(r"(?m)^    (\w+)  ", migrations.__doc__)) == modules
    assert [name for name in modules if not any(test.startswith(f"test_{name}_") for test in globals())] == []


def records_of(commit: str) -> dict[str, str]:
    return json.loads(gzip.decompress((RELEASES / commit / "host/store.json.gz").read_bytes()))


async def store_with(records: Mapping[str, str]) -> MemoryStore:
    store = MemoryStore()
    for portion in portions(sorted(records), 100):
        await store.commit([], [Put(key, records[key].encode()) for key in portion])
    return store


async def revision(store: Store) -> int:
    return (await store.snapshot(keys.ROOT)).revision


# -- at decoding


def test_engine_texts_are_removed_from_a_stored_journal() -> None:
    stored = recorded("journal-65159631").encode()
    assert b"Sesame" in stored
    journal = codec.decode(JournalRecord, stored)
    assert "(it can't start): see 'docker logs shop-db-1' there" in journal.incidents[0].problem.text
    assert b"Sesame" not in codec.encode(journal)
    assert codec.decode(JournalRecord, codec.encode(journal)) == journal


def test_data_copies_without_mounts_pass_to_a_renamed_service_by_their_paths() -> None:
    stored = (value for key, value in records_of("edbaf66a").items() if key.startswith(keys.APPLICATIONS))
    (books,) = (codec.decode(Application, value.encode()) for value in stored if '"books"' in value)
    books = books.with_services((*books.services, ApplicationService(name="postgres")))

    def renamed(application: Application, path: str) -> ServiceData:
        mounts = [DataMount(source="books_rows", path=path)]
        return ServiceData(application, "postgres").succeeding(ServiceData(application, "db"), mounts)

    postgres = renamed(books, "/data")
    assert (postgres.hosts, renamed(books, "/logs").hosts) == (["h1"], [])
    assert renamed(postgres.application, "/data") == postgres


def test_recoveries_without_an_id_are_compared_by_their_other_fields(tmp_path: Path) -> None:
    recovery = written(tmp_path, "b61fbb31", "recovered").recovery()
    assert (recovery.term, recovery.id) == (1, "")
    assert recovery.is_same_as(replace(recovery, id="a", confined="b"))
    assert not recovery.is_same_as(replace(recovery, lost=("h3",)))


# -- at the start of the agent or the API


def test_exemptions_of_containers_are_noted_anew_after_a_run_of_the_last_release(tmp_path: Path) -> None:
    file, spared = unpacked(RELEASES / "1aa4a6bc/host/view.gz", tmp_path), SparedPorts(frozenset("a"))

    def start() -> SparedPorts | None:
        with closing(DiskView(file)) as disk:
            disk.load()
            disk.save(to_disk([Change(SparedPorts, "", spared)]))
        with closing(DiskView(file)) as disk:
            view = RecalledView(Config(host="h1"), MemoryStore(), disk, boot="", claim=None, on_closed=print)
            view.recall()
            return view.engine.view.get(SparedPorts, "")

    assert (start(), start()) == (None, spared)


def test_exemptions_keep_the_published_ports_of_the_last_release_open(firewall, tmp_path) -> None:  # noqa: F811
    firewall(PRIVATE)
    for name, text in recorded("held-ports-1aa4a6bc").items():
        (tmp_path / name).write_text(text)
    assert [judged(tmp_path, SHOP).closed for _ in range(2)] == [set(), set()]


async def test_restrictions_of_a_port_pass_to_its_container() -> None:
    store = await store_with(records_of("1aa4a6bc") | recorded("disabled-container-1aa4a6bc"))
    await store.commit([], [Delete(keys.host(host)) for host in ("h1", "h2", "h3")])  # Its agents have ended.
    named = NamedRestrictions(Intent(store))
    before = await named.groups()
    await restrictions.migrate(store, "h1")
    (own,) = {*await named.groups()} - {*before}
    assert (own.selector, own.disables) == ("shop-db-1@h1", True)
    migrated = await revision(store)
    await restrictions.migrate(store, "h1")
    assert (await revision(store), await audit(store)) == (migrated, [])


async def test_virtual_ips_of_the_state_cache_stay_usable_but_no_later_ones() -> None:
    engine = Engine("h1")
    engine.change(from_disk({key: text.encode() for key, text in recorded("virtual-ip-1aa4a6bc").items()}))
    port = engine.view.get(Port, "p1")
    for _ in range(2):
        EarlierVirtualIps(engine, MemoryStore())
        assert [Lens(engine.view).is_earlier("n1", f"10.0.0.{host}") for host in (9, 10)] == [True, False]
        Learning(engine).learn(port, "10.0.0.10", mac=port.mac)
        assert "10.0.0.10" in engine.view.get(LearnedAddresses, "p1").ips


def test_api_certificate_is_served_until_its_end_and_clients_get_the_ca_beside_it(tmp_path: Path) -> None:
    stored = recorded("api-certificate-65159631")
    for name, text in stored["files"].items():
        (tmp_path / name).write_text(text)
    own = OwnCertificate(tmp_path, "127.0.0.1", stored["at"])
    trusted = own.for_clients.read_text()
    assert trusted == stored["files"]["api.crt"] + (tmp_path / "api-ca.crt").read_text()
    assert OwnCertificate(tmp_path, "127.0.0.1", stored["at"]).for_clients.read_text() == trusted
    served = [own.served(stored["at"] + days * DAY_S).key.name for days in (819, 821)]
    assert served == ["api.key", "api-server.key"]


@on_server
async def test_applications_are_stored_for_a_project_that_was_moved_without_one(server, tmp_path) -> None:
    moved = replica(RELEASES / "b61fbb31", tmp_path)["moved"]["shop"]
    await server.add_network("back", "10.1.0.0/27")
    await server.run("db", "back", labels=of_service("db", files=f"compose.yaml,{OVERRIDE_FILE}"))
    await server.call("moved", moved)
    await server.settle()
    shop = await server.intent.applications.get("shop")
    assert [service.name for service in shop.services] == ["api", "db", "web", "worker"]
    assert shop.services_of("h1") == {"db"}
    await server.call("moved", moved)
    await server.settle()
    assert await server.intent.applications.get("shop") == shop


def test_forwarding_stays_guarded_for_the_nics_in_the_alias(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(links, "alias_of", lambda device: recorded("forwarding-b61fbb31"))
    assert forwarding.guard([]).former == {4: ("eth0",)}


@pytest.fixture
async def site() -> Site:
    """The host of the first release, with a container and a tap."""
    stored = recorded("container-and-tap-784d506")
    config = Config(host="h1", ovsdb=f"unix:{stored['ovs_rundir']}/db.sock")
    site = site_of(config, await store_with(stored["store"]))
    site.engine.change([Change(Port, port.id, port) for port in await Intent(site.store).ports.list()])
    return site


async def test_declarations_take_over_the_service_and_the_published_port_of_their_labels(site: Site) -> None:
    intent = Intent(site.store)
    service, port = await intent.services.get("shop"), await intent.ports.get("app")
    (before,) = await intent.published.list()
    published = DeclaredPublication(before.network, before.protocol, 8088, 80)
    declaration = Declaration(ports=service.ports, published=(published,))
    await intent.declarations.declare(service.id, port.id, declaration)
    assert (await intent.services.get("shop")).declared.ports == service.ports
    assert [(after.id, is_declared(after)) for after in await intent.published.list()] == [(before.id, True)]
    migrated = await revision(site.store)
    await intent.declarations.declare(service.id, port.id, declaration)
    assert await revision(site.store) == migrated


async def test_ports_without_a_taps_owner_count_as_taps_by_their_device(site: Site) -> None:
    attachments = Attachments(site)
    assert [port.name for port in site.engine.view.all(Port) if attachments._has_tap(port)] == ["vm"]


async def test_ports_are_found_by_dockers_endpoint_in_their_host_name(site: Site, plugin) -> None:  # noqa: F811
    docker = recorded("container-and-tap-784d506")["docker"]
    endpoint = {name: docker[name] for name in ("NetworkID", "EndpointID")}
    for _ in range(2):
        assert await call_plugin(plugin, "NetworkDriver.DeleteEndpoint", endpoint) == {}
        assert [port.name for port in await Intent(site.store).ports.list()] == ["vm"]


# -- at a host without an agent


def test_gateway_bridge_loses_the_containers_that_a_relay_has_guarded(monkeypatch) -> None:
    states, veths = {}, []
    for link in recorded("guarded-bridge-1aa4a6bc"):
        group = 0 if link["group"] == "default" else int(link["group"])
        bridge, alias = link.get("master", ""), link.get("ifalias", "")
        veths.append(links.Veth(link["ifname"], link["link_netnsid"], bridge, group, alias))
    monkeypatch.setattr(links, "veths", lambda: veths)
    monkeypatch.setattr(links, "set_state", lambda device, is_up: states.update({device: is_up}))
    for _ in range(2):
        gateway_bridge.detach_containers()
        assert states == {"web": False}


async def test_host_uplink_stays_closed_to_the_ports_that_are_older() -> None:
    store = await store_with(recorded("host-without-agent-65159631"))
    site = site_of(Config(host="h1"), store)
    containers = ContainersWithoutUplink(site, Relay(), DockerNetworks(site))
    async with running(site.own.run()):
        await site.own.loaded()
        await containers.close_ports()
        assert (await Intent(store).ports.get("app")).lacks_host_uplink
        before = (await store.snapshot(keys.BOUND)).items, (await store.snapshot(keys.DOCKER)).items
        await containers.close_ports()
        assert ((await store.snapshot(keys.BOUND)).items, (await store.snapshot(keys.DOCKER)).items) == before


# -- at the package's upgrade


@pytest.mark.parametrize("has_own_unit", [True, False])
def test_etcd_unit_is_replaced_without_a_restart(
    has_own_unit: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files, commands = written(tmp_path, "b61fbb31" if has_own_unit else "0c95a5a4", "manager"), []
    unit = tmp_path / (services.ETCD if has_own_unit else f"{services.DEBIANS_ETCD}.d/plait.conf")
    text = recorded("etcd-unit-b61fbb31") if has_own_unit else recorded("etcd-drop-in-6ca11d40")["unit"]
    cluster_files.write(unit, text.encode())

    def systemctl(*command: str, **_: object) -> programs.Result:
        commands.append(command[1])
        return programs.Result(int(command[1] == "is-failed"), "", "")

    monkeypatch.setattr(programs, "run", systemctl)
    monkeypatch.setattr(services, "_DROP_INS", tmp_path)
    monkeypatch.setattr(cluster_files, "Files", lambda: files)
    for _ in range(2):
        update_units.callback()
        assert unit.read_text() == (etcd.own_unit(files) if has_own_unit else etcd.drop_in(files))
        assert commands == ["daemon-reload", "is-failed"]


def test_etcd_unit_gets_the_setting_that_admits_only_managers_as_peers(tmp_path: Path) -> None:
    files, settings = Files(tmp_path), recorded("etcd-drop-in-6ca11d40")["settings"]
    files.etcd_settings.write_text(settings)
    for _ in range(2):
        etcd_unit.limit_peers(files)
        assert files.etcd_settings.read_text() == f"{settings}ETCD_PEER_CERT_ALLOWED_HOSTNAME=127.0.0.1\n"
