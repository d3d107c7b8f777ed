"""A confined host's certificate at a real etcd and a real manager. An unconfined member is the control."""

import time
from dataclasses import replace as changed

import pytest
from msgspec.structs import replace
from tests.cluster.conftest import until
from tests.cluster.test_doctor import examined
from tests.cluster.test_roles import writable
from tests.support.log_hosts import log_host

from plait.cluster.admission import admission, joining
from plait.cluster.admission.join_protocol import (
    AskForAuthority,
    AskToCommit,
    AskToDelete,
    Authority,
    CommitOutcome,
    Deleted,
    NotAdmitted,
)
from plait.cluster.confinement import confining, upkeep
from plait.cluster.confinement.forwarding import for_member
from plait.cluster.files import Files
from plait.cluster.pki import reporting
from plait.diagnose.status import overview
from plait.docker.compose.grants import of_labels
from plait.features.https.label import LABEL
from plait.features.logs.query import LogQuery
from plait.features.logs.reading import Reading
from plait.features.logs.target import select
from plait.frontends.engines import labels, serving
from plait.frontends.engines.label_needs import needs_in
from plait.intent import Intent, IntentError, PortSpec, audit, egress
from plait.intent.cluster.containers import Scope
from plait.intent.commit import spares
from plait.intent.errors import NotGranted
from plait.intent.external.publishing import PortNumber
from plait.model.checks import Invalid
from plait.model.cluster.grants import CONFINES, Confinement, Grant
from plait.model.codec import encode
from plait.model.compose.applications import ApplicationService
from plait.model.engines.label_needs import LabelReport
from plait.model.entities import SAFE_DEFAULTS, AddressPair, LiveHost
from plait.model.health import fault_kinds
from plait.model.security.policy import Direction
from plait.model.services import BackendHealth
from plait.model.underlay.mesh import MeshHost
from plait.store import keys
from plait.store.api import Delete, Put, StoreUnavailable
from plait.store.kinds import all_kinds, records_of
from plait.store.reads import read_object

KEY_OF_M1 = "E" * 43 + "="
API = {"plait.service": "api:80", "plait.http": "api.example.com", "plait.publish": "8080:80"}


async def start(intent, name, host, given, **more):
    """Write what an agent writes for a container with these labels."""
    port = await intent.ports.create(PortSpec(name=name, network="web", host=host, **more))
    if given:  # Without the report, a manager may end a new service before it has its backend.
        needs = tuple(needs_in(labels.read(given), port.project, port.network))
        report = encode(LabelReport(host=host, needs=needs))
        await intent.store.commit([], [Put(keys.label_needs(host), report)])
    await declare(intent, port, given)
    return port


async def declare(intent, port, given):
    async def join(port, settings):
        service = await serving.service_for(intent, port, settings)
        await serving.serve(intent, port, service, settings)
        return service

    if "plait.http" in given:
        await LABEL.apply(intent, given["plait.http"], labels.read(given), [port], join)
    elif given:
        await join(port, labels.read(given))


class Shop:
    """The manager m1 runs db and api-1. The member h2 runs api-2, and `own` is its agent's access."""

    async def build(self, cluster, abilities=(CONFINES, SAFE_DEFAULTS)):
        self.store, self.files = cluster.store, await cluster.member("h2")
        self.direct, self.admin = cluster.opened(self.files), Intent(cluster.store)
        self.own = Intent(for_member(self.files.read().store, self.direct))
        settings = replace(await admission.settings(self.store), encryption="wireguard")
        await self.store.commit([], [Put(keys.SETTINGS, encode(settings))])
        for host in ("m1", "h2"):
            await self.admin.hosts.create(host)
            await self.report(host, *abilities)
        self.uplink = await egress.enable_host_uplink(self.store)
        self.web = await self.admin.networks.create("web", subnets=["10.0.0.0/24"])
        await egress.connect(self.admin, self.web, router=None, external=self.uplink.id)
        await self.admin.networks.create("bank", subnets=["10.1.0.0/24"])
        self.groups = {name: (await self.admin.groups.create(name)).id for name in ("api", "db", "watched")}
        self.db = await start(self.admin, "db", "m1", {"plait.service": "sql:5432"}, groups=("db",))
        self.peer = await start(self.admin, "api-1", "m1", API)
        self.api = await start(self.own, "api-2", "h2", API, groups=("api",))
        self.mesh = MeshHost(name="h2", address="198.19.0.2", public_key="A" * 43 + "=")
        await self.put(self.mesh)
        other = MeshHost(name="m1", address="198.19.0.1", public_key=KEY_OF_M1)
        await self.store.commit([], [Put(*record) for record in records_of(other).items()])
        return self

    async def report(self, host, *abilities):
        live = LiveHost(
            name=host,
            vtep="192.0.2.1",
            version="1",
            abilities=abilities,
        )
        await self.store.commit([], [Put(keys.host(host), encode(live))])

    async def put(self, thing):
        await self.own.store.commit([], [Put(*record) for record in records_of(thing).items()])

    async def rights(self):
        return (await read_object(self.store, Confinement, keys.confined("h2")))[0].networks

    async def intent_records(self):
        items = (await self.store.snapshot(keys.ROOT)).items
        return {key: item.value for key, item in items.items() if not key.startswith(keys.PROBLEMS)}

    async def problems(self):
        others = (await overview(self.store)).others
        return {(p.code, p.name) for p in others if p.kind == "confinement" and not p.is_notice}


@pytest.fixture
async def shop(cluster, restarted):
    shop = await Shop().build(cluster)
    shop.granted, _ = await confining.confine(cluster.store, "h2", [])
    await cluster.until_roles("h2", "host:h2")
    await upkeep.update_all(cluster.store)
    return shop


async def test_each_forbidden_change_is_refused_and_succeeds_once_the_host_is_released(cluster, shop):
    own, api = shop.own, shop.api
    await shop.admin.ports.set(api.id, groups=("api", "watched"))
    await upkeep.update_all(shop.store)
    sql = await own.services.get("sql")
    spare = replace(api, id=shop.web.id + "0" * 8, name="0" * 12, mac="02:00:00:00:00:01")
    tries = {
        "change rules|change security groups": lambda: own.rules.add("db", Direction.INGRESS),
        "change security groups": lambda: own.groups.create("mine"),
        "create network 'mine'": lambda: own.networks.create("mine"),
        "create application": lambda: own.applications.place("shop", "db", ["h2"]),
        "use network 'bank'": lambda: own.ports.create(PortSpec(network="bank", host="h2")),
        "not its own": lambda: own.ports.set(shop.db.id, groups=()),
        "--name db": lambda: own.ports.set(api.id, aliases=("db",)),
        "--group db": lambda: own.ports.set(api.id, groups=("api", "watched", "db")),
        "an operator's group": lambda: own.ports.set(api.id, groups=("api",)),
        "route for": lambda: own.ports.set(api.id, address_pairs=(AddressPair("10.9.0.0/24"),)),
        "run a proxy": lambda: own.ports.create(PortSpec(network="web", host="h2", is_auxiliary=True)),
        "--service sql": lambda: declare(own, api, {"plait.service": "sql:5432"}),
        "--service new": lambda: declare(own, api, {"plait.service": "new:80"}),
        "--site bank": lambda: declare(own, api, API | {"plait.http": "bank.example.com"}),
        "options of site": lambda: declare(own, api, API | {"plait.http.allow": "192.0.2.0/24"}),
        "--publish 2222/tcp": lambda: declare(own, api, API | {"plait.publish": "2222:80"}),
        "redefine service": lambda: declare(own, api, API | {"plait.service": "api:80:81"}),
        "change service": lambda: own.services.set("api", aliases=("bank",)),
        "change this backend": lambda: own.backends.set("api", shop.peer.id, weight=2),
        "another host's backend": lambda: own.backends.remove("api", shop.peer.id),
        "report the health": lambda: shop.put(
            BackendHealth(service=sql.id, port=shop.db.id, host="h2", is_alive=False)
        ),
        "publish '8081/tcp'": lambda: own.published.publish(
            PortNumber(8081), network=f"{shop.uplink.project}/{shop.uplink.name}", port=api.id, host="m1"
        ),
        "set 'labels'": lambda: own.hosts.set("h2", labels={"zone": "safe"}),
        "list of hosts": lambda: own.hosts.create("h3"),
        "address in the mesh": lambda: shop.put(replace(shop.mesh, address="198.19.0.9")),
        "another host's key": lambda: shop.put(replace(shop.mesh, detour_key=KEY_OF_M1)),
        "alloc/mac.* from its owner": lambda: shop.put(replace(spare, addresses=(), mac=shop.db.mac)),
        "alloc/ip.* from its owner": lambda: shop.put(replace(spare, addresses=shop.db.addresses)),
        "not its own|another host's": lambda: own.ports.delete(shop.db.id),
    }
    before = await shop.intent_records()
    assert not await shop.problems()
    for reason, attempt in tries.items():
        with pytest.raises((NotGranted, Invalid), match=f"confined host h2 may not .*({reason})"):
            await attempt()
        assert await shop.intent_records() == before, reason
    assert await shop.problems() == {("confined-write-refused", "h2")}

    await confining.release(shop.store, "h2")
    await cluster.until_roles("h2", "member", "host:h2")
    for reason, attempt in tries.items():
        before = await shop.intent_records()
        await attempt()
        assert await shop.intent_records() != before, reason


@pytest.mark.slow
async def test_neither_etcd_nor_a_manager_writes_a_key_of_any_kind_for_it(cluster, shop):
    every = sorted(
        {kind.key(*["m1"] * 5) for kind in all_kinds()} | {keys.confined("h2"), keys.admitted("h2")}
    )
    assert await writable(shop.direct, *every, keys.mesh_host("h2")) == []
    for key in every:
        assert (await joining.ask_any(shop.files, AskToCommit.of([], {key: b"{}"}), CommitOutcome)).refusal, (
            key
        )
    own = [keys.health("h2"), keys.epoch("h2"), keys.accepted("h2"), keys.standby("h2")]
    own.append(keys.container("h2", "c"))
    assert await writable(shop.direct, *own) == own
    assert len(await writable(cluster.opened(await cluster.member("h3")), *every)) > len(every) / 2


async def test_it_reads_another_host_s_log_only_once_it_is_released(cluster, shop):
    async def read(store):
        selection = await select(shop.store, ["db"], Scope("shop", is_admin=True))
        events = Reading(store, LogQuery(("db",)), selection, "root").events()
        return "".join([event.get("text") or event.get("detail", "") async for event in events])

    async with log_host(shop.store, "m1") as m1:
        (await m1.add("db")).say(b"secret\n")
        for store in (shop.direct, shop.own.store):
            assert (await read(store)).startswith("this host may not ask for logs")
        await confining.release(shop.store, "h2")
        await cluster.until_roles("h2", "member", "host:h2")
        assert await read(shop.direct) == "secret\n"


async def test_a_member_is_confined_to_what_it_runs_and_can_start_that_again(shop):
    assert [grant.as_options() for grant in shop.granted] == [
        "--network web --group api --name api-2 --service api --site api.example.com --publish 8080/tcp"
    ]
    await shop.admin.connections.connect("api-2", "port:db")
    await shop.own.ports.delete(shop.api.id)
    await shop.admin.ports.delete(shop.peer.id)
    await shop.admin.services.delete("api", cascade=True)
    port = await start(shop.own, "api-2", "h2", API, groups=("api",))
    assert (await shop.rights())[shop.web.id].addresses == port.ips
    await confining.confine(shop.store, "h2", [], replaces=True)
    assert await shop.rights() == {}
    await shop.own.ports.delete(port.id)
    await shop.own.declarations.settle((await shop.own.services.get("api")).id)
    assert (await shop.own.published.list(), await shop.problems(), await audit(shop.store)) == (
        [],
        set(),
        [],
    )


@pytest.mark.slow
async def test_a_placement_grants_a_group_only_while_it_lasts(shop):
    of_label = of_labels({"plait.domains": "example.com:443"})
    service = ApplicationService(name="db", hosts=("h2",), networks=("web",), groups=("db",), grant=of_label)
    await shop.admin.applications.change("shop", lambda blank: blank.with_services([service]))
    await upkeep.update_all(shop.store)
    await start(shop.own, "shop-db-2", "h2", {}, groups=("db", *of_label.groups))
    with pytest.raises(NotGranted, match="--name shop-db-admin-1"):
        await start(shop.own, "shop-db-admin-1", "h2", {})
    await shop.admin.applications.place("shop", "db", ["m1"])

    async def is_withdrawn():
        return not (await shop.rights())[shop.web.id].has_group(shop.groups["db"])

    await until(is_withdrawn)
    await upkeep.update_all(shop.store)
    assert await is_withdrawn()


@pytest.mark.slow
async def test_no_token_and_no_request_widens_its_rights(cluster, shop, tmp_path):
    secret = await admission.permit(
        shop.store, expires_at=time.time() + 60, uses=1, for_managers=False, confined="h3"
    )
    token = changed(await cluster.token(), secret=secret)
    with pytest.raises(NotAdmitted, match="admits only host 'h3'"):
        await joining.join(Files(tmp_path / "h4"), token, "h4")
    await joining.join(Files(tmp_path / "h3"), token, "h3")
    await joining.ask_to_join(await cluster.token(), "h2", shop.files.host.key_or_new())
    for host in ("h2", "h3"):
        assert await cluster.roles_of(host) == {f"host:{host}"}
    promotion = AskForAuthority((await cluster.token(for_managers=True)).secret)
    for question, answer in ((AskToDelete("h3"), Deleted), (promotion, Authority)):
        with pytest.raises(NotAdmitted, match="'h2' is confined"):
            await joining.ask_any(shop.files, question, answer)
    await joining.ask_any(shop.files, AskToDelete("h2"), Deleted)
    await upkeep.update_all(shop.store)
    assert await shop.rights() == {}


@pytest.mark.slow
async def test_the_status_names_a_host_over_its_quota_and_one_that_checks_nothing(cluster, shop, monkeypatch):
    monkeypatch.setattr(upkeep, "QUOTA_BYTES", 1000)
    await shop.direct.commit([], [Put(keys.report("h2", "large"), bytes(1000))])
    await upkeep.enforce_quotas(shop.store)
    await confining.update_user(cluster.files.read().store, "h2")
    assert await writable(shop.direct, keys.report("h2", "large")) == []
    await shop.report("m1")
    assert await shop.problems() == {("confined-over-quota", "h2"), ("confinement-unchecked", "m1")}
    with pytest.raises(IntentError, match="m1 can't check"):
        await confining.check_cluster(shop.store)
    await confining.confine(shop.store, "h2", [Grant(networks=("bank",))])
    await confining.update_user(cluster.files.read().store, "h2")
    await cluster.stop()
    assert await writable(shop.own.store, keys.report("h2", "large"))
    with pytest.raises(StoreUnavailable, match="writes through a manager"):
        await shop.own.ports.delete(shop.api.id)


@pytest.mark.slow
async def test_it_joins_the_mesh_at_a_free_address_of_the_cluster_s_prefix(shop):
    settings = replace(await admission.settings(shop.store), mesh_network="198.19.0.0/24")
    await shop.store.commit([], [Put(keys.SETTINGS, encode(settings)), *map(Delete, records_of(shop.mesh))])
    for address in ("198.19.0.1", "198.19.0.254", "192.0.2.1"):
        with pytest.raises(NotGranted, match=address):
            await shop.put(replace(shop.mesh, address=address))
    await shop.put(shop.mesh)


@pytest.mark.slow
async def test_it_leaves_the_last_addresses_of_a_subnet_to_the_others(shop):
    claims = [keys.address(shop.api.addresses[0].subnet, f"10.0.0.{last}") for last in range(10, 250)]
    await spares.claim(shop.own.store, "h2", shop.web.id, claims[:200])
    with pytest.raises(NotGranted, match=r"last addresses of 10\.0\.0\.0/24"):
        await spares.claim(shop.own.store, "h2", shop.web.id, claims[200:])
    await spares.claim(shop.store, "m1", shop.web.id, claims[200:])


async def test_the_doctor_shows_the_certificate_of_an_api_that_may_not_report(shop, tmp_path, monkeypatch):
    fault = fault_kinds.TLS_EXPIRING(file="api.crt", time="noon", renew_it="renew it")
    found = [fault.of(reporting.KIND, "the API on h2")]

    async def examine():
        return list(found)

    monkeypatch.setattr(reporting, "API_SOCKET", socket := tmp_path / "api.sock")
    reporter = reporting.Reporter(shop.own.store, "api", examine, file=reporting.file_beside(socket))
    for codes in (["tls-expiring"], []):
        for _ in range(2):
            await reporter.step()
        assert (await shop.store.snapshot(keys.problems("certificates/"))).items == {}
        findings = (await examined(shop.files))["findings"]
        assert [finding["code"] for finding in findings if finding["check"] == "certificates"] == codes
        found.clear()
