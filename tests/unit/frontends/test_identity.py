"""Who a container is, by the labels of its operator and of its image; and the same from podman's files."""

import json
import random

import pytest
from tests.podman_database import write_database, write_image
from tests.unit.frontends.sites import site_of

from plait.agent.options.config import Config
from plait.agent.options.services import ImageLabels
from plait.frontends.engines import labels
from plait.frontends.engines.containers import ContainerEndpoint, identified_member, without_image_labels
from plait.frontends.engines.identity import Shown, identify, notices, refusal
from plait.frontends.engines.labels import ContainerSettings
from plait.frontends.podman.container_config import PodmanLabels, image_labels
from plait.model.checks import Invalid
from plait.model.engines import traefik
from plait.store.memory import MemoryStore

NOTICE, TRUST, REFUSE = ImageLabels
ONLY_IN_FILES = {"plait.no-data", "plait.rolling", "plait.migration"}
"""Commands read these labels in the Compose files, so an image's have no effect."""


def compose(**given: str) -> dict[str, str]:
    return {f"com.docker.compose.{name.replace('_', '-')}": value for name, value in given.items()}


BUILT = compose(project="shop", service="api", version="5.5.1")
API = BUILT | compose(config_hash="c1", container_number="1", oneoff="False", image="sha256:1")
SPELLINGS = [
    spelt
    for name in labels.ALL
    for spelt in (name, name.upper(), name.title(), name.replace(".", "_"), name.replace(".", "-"))
]


def shown(own: dict[str, str], of_image: dict[str, str], *aliases: str) -> Shown:
    return Shown(name="one", labels=of_image | own, image="evil:1", of_image=of_image, aliases=aliases)


@pytest.mark.parametrize("policy", ImageLabels)
def test_no_spelling_of_an_image_s_label_gains_anything_unnoticed(policy: ImageLabels) -> None:
    values = {labels.SERVICE: "db:80", labels.ROUTES: "0.0.0.0/0", labels.PUBLISH: "80", labels.TRAEFIK: "80"}
    for name in SPELLINGS:
        identity = identify(shown({}, {name: values.get(name, "example.com")}), policy)
        member = identified_member("one", identity, {})
        asks = member.settings != ContainerSettings(of_image=identity.of_image)
        reported = [str(notice) for notice in notices(identity.of_image, policy)]
        is_right = labels.is_ours(name) and name not in ONLY_IN_FILES
        assert identity.is_refused == (policy is REFUSE and is_right)
        assert bool(reported) == (policy is NOTICE and is_right)
        assert all("'evil:1'" in text and repr(name) in text for text in reported)
        assert not asks or (policy is not REFUSE and labels.is_ours(name))
        assert not identity.is_refused or (member.unknown_filter and not identity.labels)
        assert asks or policy is REFUSE or name not in (*values, *labels.GROUPS, *labels.DOMAINS)


def test_each_label_of_a_seeded_container_has_one_author() -> None:
    chance = random.Random(1)
    for _ in range(300):
        own, of_image = ({name: chance.choice("ab") for name in chance.sample(labels.ALL, 3)} for _ in "12")
        expected = {name for name, value in of_image.items() if own.get(name, value) == value}
        expected -= ONLY_IN_FILES
        identity = identify(shown(own, of_image), NOTICE)
        assert ({given.label for given in identity.of_image}, identity.labels) == (expected, of_image | own)
        assert identify(shown(own, of_image), REFUSE).is_refused == bool(expected)


def test_a_label_that_the_compose_file_also_sets_is_the_operator_s() -> None:
    groups = {"plait.groups": "app"}
    files = {"shop/api": groups, "one": groups}
    assert not identify(shown(API, groups), REFUSE, in_files=files.get).of_image
    assert identify(shown(API, {"plait.groups": "admin"}), REFUSE, in_files=files.get).is_refused
    assert identify(shown({}, API | groups), REFUSE, in_files=files.get).is_refused


@pytest.mark.parametrize("policy", [NOTICE, REFUSE])
def test_an_unread_image_is_reported_with_a_command_and_never_refused(policy: ImageLabels) -> None:
    unread = Shown(name="one", labels=API | {"plait.groups": "app"}, image="gone", is_image_gone=True)
    identity = identify(unread, policy)
    assert (identity.workload, identity.labels, identity.is_refused) == ("shop/api", unread.labels, False)
    remedy = "in the folder of project 'shop', run 'docker compose up -d --no-deps --force-recreate api'"
    reported = [(notice.kind.code, notice.remedy) for notice in notices(identity.of_image, policy)]
    assert reported == [("image-unread", remedy)] * 2
    for given, is_reported in ((API, True), ({labels.SWARM_SERVICE: "db"}, True), (BUILT, False)):
        identity = identify(Shown(name="one", labels=given, is_image_gone=True), policy)
        assert (bool(identity.of_image), identity.is_refused) == (is_reported, False)


@pytest.mark.parametrize(
    ("own", "of_image", "is_routed", "is_reported"),
    [
        ({"traefik.enable": "true"}, {"Traefik.http.routers.a.middlewares": "auth"}, False, True),
        ({}, {"traefik.enable": "true"}, False, True),
        ({"traefik.enable": "true"}, {"traefik.enable": "false"}, True, False),
        ({}, {"traefik.port": "80"}, False, False),
    ],
)
def test_an_image_s_label_for_traefik_costs_a_container_all_routes(own, of_image, is_routed, is_reported):
    identity = identify(shown(own, of_image), REFUSE)
    assert (traefik.is_enabled(identity.labels), bool(identity.of_routes)) == (is_routed, is_reported)
    assert (identity.is_refused, not identity.labels) == (False, is_reported)
    for kept in (
        identify(shown(own, of_image), NOTICE),
        identify(shown(own, of_image), TRUST),
        identify(shown(API | own, of_image), REFUSE, in_files=lambda workload: of_image),
    ):
        assert (kept.labels.items() >= (of_image | own).items(), kept.of_routes) == (True, None)


@pytest.mark.parametrize("policy", ImageLabels)
def test_an_image_gives_no_service_of_compose_or_of_a_swarm(policy: ImageLabels) -> None:
    task = {labels.SWARM_SERVICE: "db", "com.docker.swarm.service.id": "s", "com.docker.swarm.task.id": "1"}
    for of_image in (BUILT, API, task, API | task):
        identity = identify(shown({}, of_image), policy)
        assert (identity.workload, identity.labels.keys() - BUILT.keys()) == ("one", set())
    assert identify(shown(API | compose(image="sha256:2"), API | task), policy).workload == "shop/api"
    assert identify(shown(task | {"com.docker.swarm.task.id": "2"}, API | task), policy).workload == "db"


@pytest.mark.parametrize(
    ("own", "of_image", "aliases", "is_hook"),
    [
        (BUILT, {}, (), True),
        (BUILT, BUILT, ("api",), True),
        (BUILT | compose(hook="pre_start"), API, ("api",), True),
        ({}, BUILT, (), False),
        ({}, API, (), False),
        ({}, {}, ("api",), False),
        (BUILT | compose(service="backup"), {}, ("api",), False),
    ],
)
def test_only_a_hook_has_the_identity_of_the_container_whose_volumes_it_has(own, of_image, aliases, is_hook):
    asked = {"plait.groups": "app", "plait.domains": "example.com", "plait.service": "api:80"}
    service = identify(shown(API | asked | {"traefik.enable": "true"}, {}), REFUSE)
    identity = identify(shown(own, of_image, *aliases), REFUSE, volumes_of=service)
    assert (identity.is_hook, identity.workload) == (is_hook, "shop/api" if is_hook else "one")
    in_force = {name for name in identity.labels if not name.startswith("com.docker.")}
    assert in_force == ({"plait.groups", "plait.domains"} if is_hook else set())


def test_a_hook_s_image_neither_replaces_its_service_s_groups_nor_adds_any_unnoticed() -> None:
    service = identify(shown(API | {"plait.groups": "closed"}, {}), REFUSE)
    replacing = identify(shown(BUILT, {"plait.groups": "app"}), REFUSE, volumes_of=service)
    assert (replacing.labels["plait.groups"], replacing.is_refused) == ("closed", False)
    assert identify(shown(BUILT, {"plait.group": "app"}), REFUSE, volumes_of=service).is_refused
    refused = identify(shown(API, {"plait.groups": "app"}), REFUSE)
    assert identify(shown(BUILT, {}), REFUSE, volumes_of=refused).is_refused


def test_a_port_with_two_targets_is_found_among_many() -> None:
    many = ",".join(f"127.0.0.1:{number}:80" for number in range(1000, 1300))
    assert len(labels.read({labels.PUBLISH: many}).published) == 300
    with pytest.raises(Invalid, match="port 1000 has the targets 80 and 81"):
        labels.read({labels.PUBLISH: f"{many},[::1]:1000:81"})


# -- podman


def podman(storage, policy: ImageLabels) -> PodmanLabels:
    write_image(storage, "e" * 64, {"plait.groups": "app"} | API)
    image = {"rootfsImageID": "e" * 64, "rootfsImageName": "evil:1"}
    hook = {"labels": BUILT, "spec": {"annotations": {"io.podman.annotations.volumes-from": "x;api"}}}
    containers = {
        "evil": image | {"labels": {"plait.groups": "app"} | API, "dnsServer": ["192.0.2.11"]},
        "api": {"labels": API | {"plait.groups": "own", "plait.service": "api:80"}},
        "hook": hook,
    }
    write_database(storage, containers)
    return PodmanLabels(
        site_of(Config(host="h1", podman_storage=storage, image_labels=policy), MemoryStore())
    )


async def test_podman_s_containers_have_the_same_rules(tmp_path) -> None:
    reader = podman(tmp_path, NOTICE)
    evil, hook = await reader.read("evil", "/n"), await reader.read("hook", "/n")
    assert (evil.settings.groups, evil.settings.workload) == (("app",), None)
    assert evil.settings.of_image == (labels.ImageLabel("evil:1", "plait.groups"),)
    assert evil.dns_servers[-1:] == ("192.0.2.11",)
    assert hook.is_hook
    assert hook.settings == ContainerSettings(groups=("own",), workload="shop/api", podman_id="hook")
    started = without_image_labels(
        ContainerEndpoint(port="p", project="p", network="n", options=evil.settings)
    )
    assert (started.options, "image_labels" in started.unknown_filter) == (ContainerSettings(), True)


def test_a_refusal_names_all_labels_of_the_image() -> None:
    of_image = [
        labels.ImageLabel("vendor", name) for name in ("plait.http", "plait.groups", "traefik.enable")
    ]
    assert "'plait.http', which the option image_labels refuses, and 2 further labels " in str(
        refusal(of_image)
    )
    assert "('plait.groups', 'traefik.enable')" in str(refusal(of_image))


async def test_podman_s_container_is_refused_for_its_image_s_label(tmp_path) -> None:
    reader = podman(tmp_path, REFUSE)
    with pytest.raises(Invalid, match=r"image 'evil:1' sets the label 'plait\.groups'"):
        await reader.read("evil", "/n")
    assert (await reader.read("api", "/n")).settings.groups == ("own",)


@pytest.mark.parametrize("label", [*filter(labels.is_for_agent, labels.ALL)])
async def test_by_default_podman_s_container_is_refused_for_each_label_of_its_image(tmp_path, label) -> None:
    write_image(tmp_path, "e" * 64, {label: "80"})
    write_database(tmp_path, {"evil": {"rootfsImageID": "e" * 64, "labels": {label: "80"}}})
    reader = PodmanLabels(site_of(Config(host="h1", podman_storage=tmp_path), MemoryStore()))
    with pytest.raises(Invalid, match=f"sets the label '{label}'"):
        await reader.read("evil", "/n")


async def test_podman_s_container_starts_if_its_image_is_in_an_unknown_folder(tmp_path) -> None:
    write_database(tmp_path, {"api": {"rootfsImageID": "e" * 64, "labels": API | {"plait.groups": "own"}}})
    reader = PodmanLabels(site_of(Config(host="h1", podman_storage=tmp_path), MemoryStore()))
    settings = (await reader.read("api", "/n")).settings
    endpoint = ContainerEndpoint(port="p", project="p", network="n", options=settings)
    assert (settings.groups, bool(settings.of_image), without_image_labels(endpoint)) == (
        ("own",),
        True,
        endpoint,
    )


@pytest.mark.parametrize(
    ("configuration", "value"),
    [
        (b'{"Config": {"labels": {"plait.groups": "app"}}}', "app"),
        (b'{"config": {"Labels": {"plait.groups": "app"}}, "config": {}}', "app"),
        (b'{"config": {"Labels": {"plait.groups": "app"}, "Other": {"plait.groups": "b"}}}', "app"),
        (
            b'{"config": {"Labels": {"plait\\u002egroups": "app", "x": null}}, "n": ' + b"1" * 5000 + b"}",
            "app",
        ),
        (b'{"config": {"Labels": {"plait.groups": null}}}', ""),
        (b'{"config": {"Labels": {"plait.groups": "\xe2\x82\\ud800"}}}', "\ufffd" * 3),
    ],
    ids=["case", "repeated", "decoy", "escaped", "null", "broken"],
)
def test_an_image_hides_no_label_that_podman_reads(tmp_path, configuration: bytes, value: str) -> None:
    write_image(tmp_path, "e" * 64, configuration)
    given = {"plait.groups": value, "plait.service": "own:80"}
    assert image_labels([tmp_path], "e" * 64, given) == {"plait.groups": value}


def test_an_image_hides_no_label_by_its_format(tmp_path) -> None:
    given, in_parts, of_schema_1 = {"plait.groups": "app", "plait.service": "own:80"}, "a" * 64, "b" * 64
    write_image(tmp_path, "e" * 64, {"plait.groups": "app"})
    (written,) = tmp_path.glob("*-images/*")
    manifest = {"history": [{"v1Compatibility": next(written.iterdir()).read_text()}]}
    written.rename(written.with_name(in_parts))
    written.with_name(of_schema_1).mkdir()
    (written.with_name(of_schema_1) / "manifest").write_text(json.dumps(manifest))
    for id in in_parts, of_schema_1:
        assert image_labels([tmp_path], id, given) == {"plait.groups": "app"}


def test_an_image_can_t_make_itself_unread(tmp_path) -> None:
    write_image(tmp_path, "e" * 64, b'{"x": ' + b"[" * 9000 + b"]" * 9000 + b"}")
    with pytest.raises(Invalid, match="image eeeeeeeeeeee is malformed"):
        image_labels([tmp_path], "e" * 64, API)


async def test_a_build_has_no_labels_and_one_unknown_container_is_no_fault_of_the_host(tmp_path) -> None:
    reader = podman(tmp_path, REFUSE)
    assert (await reader.read("buildah-buildah123", "/n")).settings == ContainerSettings()
    with pytest.raises(Invalid, match="does not have it"):
        await reader.read("4f3a", "/n")
    assert reader._site.engine.faults.state("podman", "ok") == "ok"
