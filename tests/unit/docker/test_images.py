"""Images that a rebuild has deleted, the default that refuses their labels, and the upgrade to it."""

from contextlib import closing

import msgspec
import pytest
from msgspec.structs import replace
from tests.unit.docker.server import on_server
from tests.unit.docker.test_identities import EVIL, Host
from tests.unit.frontends.test_identity import API, BUILT, NOTICE, REFUSE, compose

from plait.agent.options.config import Config
from plait.agent.state_cache import RecalledView, known_to_disk, to_disk
from plait.agent.state_cache_journal import DiskView
from plait.controller.options import ControllerOptions
from plait.fields.containers import variants
from plait.frontends.engines import labels
from plait.frontends.engines.labels import ContainerSettings, ImageLabel
from plait.intent.cluster.containers import read_containers
from plait.model.engines.container_records import RUNNING, ContainerRecord
from plait.model.entities import SAFE_DEFAULTS, LiveHost
from plait.model.security.policy import CLOSED
from plait.model.view.records import Change, SparedPorts
from plait.net.docker.objects import Image
from plait.net.http.unix_http import HttpError
from plait.store.identity import FollowedStore
from plait.store.memory import MemoryStore

ROUTED = {"traefik.enable": "true", "traefik.http.routers.shop.rule": "Host(`shop.example.com`)"}
OWN = API | ROUTED | {"plait.groups": "app"}


async def unseen(host: Host, of_image: dict[str, str], own: dict[str, str], change) -> object:
    """Return a container whose image `change` has deleted before any agent ran."""
    host.server.agent.kill()
    container = host.docker.create("api", own, ("back",), image=host.docker.build_as("shop-api", of_image))
    change(host.docker)
    host.server.start_agent()
    await host.server.settle()
    await host.docker.start(container)
    await host.server.settle()
    return container


def rebuild(of_image: dict[str, str], layer: str = "app"):
    return lambda docker: docker.build_as("shop-api", of_image, layer)


def remove(docker) -> None:
    del docker.images[docker.tags.pop("shop-api")]


@pytest.mark.parametrize(
    ("change", "is_noticed"), [(rebuild(BUILT), False), (rebuild(BUILT, "other"), True), (remove, True)]
)
@on_server
async def test_an_ordinary_image_that_was_deleted_unseen_is_never_refused(
    server, tmp_path, change, is_noticed
):
    host = await Host(server).set_up(root=tmp_path)
    api = await unseen(host, BUILT, OWN, change)
    for _ in "before", "after a boot":
        assert host.first.pop("api") == host.groups(api) == {"app", "of-api"}
        assert (host.has_routes(api), bool(host.notices()), host.problems()) == (True, is_noticed, [])
        host.docker.crash()
        await server.settle(20)


@on_server
async def test_a_changed_build_is_no_notice_for_a_container_without_labels_that_give_rights(server):
    host = await Host(server).set_up()
    api = await unseen(host, BUILT, API, rebuild(BUILT, "other"))
    assert (host.groups(api), host.notices()) == ({"of-api"}, [])


@pytest.mark.parametrize("layer", ["app", "other"])
@on_server
async def test_a_rebuild_hides_no_label_of_an_unseen_image(server, layer):
    host = await Host(server).set_up()
    evil = await unseen(host, EVIL, API, rebuild(EVIL, layer))
    assert "image 'shop-api' sets the label 'plait.groups'" in evil.error


@pytest.mark.parametrize("of_image", [EVIL, ROUTED])
@on_server
async def test_an_image_is_read_when_its_container_is_created(server, of_image):
    host = await Host(server).set_up()
    evil = host.docker.create("evil", {}, ("back",), image=host.docker.build_as("shop-api", of_image))
    await server.settle(0.2)
    remove(host.docker)
    await host.restart()
    await host.docker.start(evil)
    await server.settle()
    assert evil.error or host.problems() == ["image-routes-refused"]


@on_server
async def test_an_image_that_is_loaded_again_is_read(server):
    host = await Host(server).set_up()
    first = await unseen(host, EVIL, {}, remove)
    host.docker.images[first.image] = EVIL
    assert "sets the label" in (await host.run("second", first.image)).error


@on_server
async def test_a_relay_that_shows_no_image_by_its_name_fails_no_inspection(server, monkeypatch):
    host = await Host(server).set_up()
    answer = host.docker._answer

    async def by_id(path):
        if path[:2] == ["images", "shop-api"]:
            raise HttpError(403, "the relay does not pass on this request")
        return await answer(path)

    monkeypatch.setattr(host.docker, "_answer", by_id)
    api = await unseen(host, BUILT, OWN, rebuild(BUILT))
    assert (host.groups(api), host.problems()) == ({"app", "of-api"}, [])


@pytest.mark.parametrize(
    ("own", "first"), [({"plait.groups": "app"}, {CLOSED}), (API | compose(service="web"), set())]
)
@on_server
async def test_a_start_before_the_image_is_read_gets_no_group_and_then_all(server, own, first):
    host = await Host(server).set_up()
    host.docker.listeners, listeners = [], host.docker.listeners  # The event of the creation is late.
    container = host.docker.create("one", own, ("back",), image=host.docker.build_as("shop-api", {}))
    host.docker.build_as("shop-api", {})
    host.docker.listeners = listeners
    await host.docker.start(container)
    await server.settle()
    assert (host.first["one"], host.groups(container)) == (first, {"app"} if first else set())


# -- the default


def test_a_controller_refuses_by_default() -> None:
    assert ControllerOptions(name="c", store="", address="", listen="").image_labels is REFUSE


@on_server
async def test_by_default_an_image_gains_nothing_by_any_label(server):
    host = await Host(server).set_up()
    for label in filter(labels.is_for_agent, labels.ALL):
        container = await host.run(label, host.docker.build({label: "80"}))
        assert f"sets the label '{label}'" in container.error
        await host.docker.stop(container, remove=True)
    assert host.first == {}
    routed = await host.run("routed", host.docker.build(ROUTED | {"plait.no-data": "/a"}))
    assert (host.has_routes(routed), host.port(routed).aliases) == (False, ("routed",))
    assert host.problems() == ["image-routes-refused"]
    await host.docker.stop(routed)
    owner = await host.run("owner", host.docker.build({}))
    guest = host.docker.create_guest("guest", ROUTED, owner)
    guest.image, guest.state = host.docker.build(ROUTED), "running"
    await server.settle()
    assert (host.has_routes(guest), host.groups(owner)) == (False, set())
    assert host.problems() == ["image-routes-refused"]


# -- the upgrade


def announce(server, *abilities: str) -> None:
    host = LiveHost(name="h2", vtep="192.0.2.2", abilities=abilities)
    server.agent.engine.change([Change(LiveHost, "h2", host)])


@on_server
async def test_the_upgrade_spares_running_containers_until_their_next_start(server):
    host = await Host(server).set_up(NOTICE)
    evil, routed = (
        await host.run("evil", host.docker.build(EVIL)),
        await host.run("routed", host.docker.build(ROUTED)),
    )
    for is_upgrade in True, False:
        await host.restart(is_upgrade=is_upgrade)
        assert (host.groups(evil), bool(host.port(evil).address_pairs)) == ({"app"}, True)
        assert (host.has_routes(routed), host.problems()) == (True, ["image-label-spared"] * 3)
    announce(server)
    await server.settle()
    assert (host.problems(), len(host.notices())) == ([], 3)
    announce(server, SAFE_DEFAULTS)
    await server.settle()
    assert (host.problems(), host.notices()) == (["image-label-spared"] * 3, [])
    for container in evil, routed:
        await host.docker.stop(container)
        await host.docker.start(container)
    await host.restart()
    assert ("sets the label" in evil.error, host.has_routes(routed)) == (True, False)


@on_server
async def test_the_upgrade_opens_no_container_that_was_refused(server):
    host = await Host(server).set_up(NOTICE)
    evil = await host.run("evil", host.docker.build(EVIL))
    await host.restart(NOTICE, is_upgrade=True)
    await host.restart(REFUSE)
    await host.restart(is_upgrade=True)
    assert (CLOSED in host.groups(evil), host.port(evil).address_pairs) == (True, ())


@on_server
async def test_a_controller_spares_the_containers_of_a_store_that_answers_late(server):
    host = await Host(server).set_up(NOTICE)
    evil = await host.run("evil", host.docker.build(EVIL))
    server.options, server.disk.synced = {}, {}
    server.restart_agent()
    server.agent.link.lose()
    await server.settle(10)
    server.agent.link.find()
    await server.settle(30)
    assert (host.groups(evil), host.problems()) == ({"app"}, ["image-label-spared"] * 2)


@on_server
async def test_the_upgrade_spares_only_the_guests_that_were_there(server):
    host = await Host(server).set_up(NOTICE)
    owner = await host.run("owner", host.docker.build({}))
    host.docker.create_guest("early", EVIL, owner).image = image = host.docker.build(EVIL)
    await host.restart(is_upgrade=True)
    assert host.groups(owner) == {"app"}
    host.docker.create_guest("late", EVIL, owner).image = image
    await server.settle()
    assert CLOSED in host.groups(owner)


@on_server
async def test_the_upgrade_spares_a_container_of_podman(server):
    host = await Host(server).set_up(NOTICE)
    container = await host.run("one", host.docker.build({}))
    await host.restart(is_upgrade=True)
    reconciler = server.agent.plugin._reconciler
    record = reconciler.record(container.id)
    options = ContainerSettings(groups=("app",), of_image=(ImageLabel("evil", "plait.groups"),))
    await reconciler.put(replace(record, endpoints=(replace(record.endpoints[0], options=options),)))
    assert (host.groups(container), host.problems()) == ({"app"}, ["image-label-spared"])


@on_server
async def test_the_note_of_the_former_version_counts_for_an_image_that_is_gone(server):
    host = await Host(server).set_up(NOTICE)
    await host.docker.stop(evil := await host.run("evil", host.docker.build_as("shop-api", EVIL)))
    remove(host.docker)
    await host.restart(is_upgrade=True)
    await host.docker.start(evil)
    assert "sets the label" in evil.error


@on_server
async def test_a_later_build_adds_only_the_routes_to_the_note_of_the_former_version(server):
    host = await Host(server).set_up(NOTICE)
    own = {"plait.groups": "app"}
    await host.docker.stop(api := await host.run("api", host.docker.build_as("shop-api", ROUTED), own))
    host.docker.build_as("shop-api", ROUTED | own, "other")
    await host.restart(is_upgrade=True)
    await host.docker.start(api)
    await server.settle()
    assert (api.error, host.problems()) == ("", ["image-routes-refused"])


def test_the_spared_ports_outlast_a_restart_but_no_run_of_the_former_version(tmp_path) -> None:
    spared, known = SparedPorts(frozenset("a")), FollowedStore(id="s", host="h1", boot="")

    def recall(*records: tuple[str, bytes | None]) -> SparedPorts | None:
        with closing(DiskView(tmp_path / "view")) as disk:
            disk.load()
            disk.save(records)
        with closing(DiskView(tmp_path / "view")) as disk:
            view = RecalledView(Config(host="h1"), MemoryStore(), disk, boot="", claim=None, on_closed=print)
            view.recall()
            view.engine.change([Change(LiveHost, "h2", LiveHost(name="h2", vtep="192.0.2.2"))])
            return view.engine.view.get(SparedPorts, "")

    assert recall(*to_disk([Change(SparedPorts, "", spared)]), *known_to_disk(known)) == recall() == spared
    assert recall(("known-store/", msgspec.json.encode(known))) is recall() is None


# -- plait ps


def test_the_digest_of_an_image_is_equal_in_both_stores_and_covers_layers_and_settings() -> None:
    def digest(id: str, layer: str = "a", **config) -> str:
        return msgspec.convert(
            {"Id": id, "RootFS": {"Layers": [layer]}, "Config": config}, Image
        ).content_digest

    plain = digest("1", Labels={"a": "1", "b": "2"})
    assert plain == digest("2", Labels={"b": "2", "a": "1"}, Hostname="", Cmd=None, Env=[], User="")
    assert len({plain, digest("1"), digest("1", "b"), digest("1", Cmd=["sh"])}) == 4


@pytest.mark.parametrize(
    ("images", "numbers"),
    [
        ((("a", "x"), ("b", "x")), []),
        ((("a", "x"), ("b", "x"), ("b", "")), []),
        ((("a", "amd64"), ("a", "arm64")), []),
        ((("a", "x"), ("b", "y"), ("c", "x"), ("d", "")), [1, 2, 1, 3]),
    ],
)
def test_replicas_have_one_image_if_its_id_or_its_content_is_equal(images, numbers) -> None:
    same = {"host": "h1", "state": RUNNING, "project": "p", "service": "web"}
    records = [
        ContainerRecord(id=str(index), name=str(index), image_id=id, image_content=content, **same)
        for index, (id, content) in enumerate(images)
    ]
    assert [differs["image"] for differs in variants(records).values()] == numbers


@on_server
async def test_a_rebuild_that_changes_nothing_is_no_difference_between_replicas(server):
    host = await Host(server).set_up()
    for name in "ab":
        await host.run(name, host.docker.build_as("shop-api", BUILT), API)
    await server.settle(10)
    records = (await read_containers(server.intent.store)).records
    assert (len({record.image_id for record in records}), variants(records)) == (2, {})
