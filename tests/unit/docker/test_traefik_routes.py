"""Labels become Traefik's configuration. `tests/lab/traefik` compares that with its Docker provider."""

import json
import random

import pytest
import yaml
from msgspec.structs import replace
from tests.support.traefik import random_labels

from plait.diagnose.bundle.redaction import Redactor
from plait.docker.traefik.routes import Dialect, Server, configuration, refusals
from plait.frontends.engines import labels
from plait.frontends.engines.containers import Container, ContainerEndpoint, Member, NetworkFacts, plan
from plait.intent.ports.port_spec import MAX_ALIASES
from plait.model.checks import Invalid
from plait.model.engines.traefik import TraefikLabels
from plait.model.services import Readiness
from plait.store import keys


def labelled(*texts: str, name: str = "blog") -> TraefikLabels:
    return TraefikLabels.of(name, dict(f"traefik.{text}".split("=", 1) for text in texts), [443, 80])


def http_of(*containers: TraefikLabels) -> dict:
    servers = (Server(each, f"fd00::{number}") for number, each in enumerate(containers, 1))
    return json.loads(configuration(servers).document)["http"]


def test_replicas_share_a_service_at_their_lowest_port() -> None:
    servers = [{"url": "http://[fd00::1]:80"}, {"url": "http://[fd00::2]:80"}]
    assert http_of(labelled(), labelled()) == {
        "routers": {"blog": {"rule": "Host(`blog`)", "service": "blog"}},
        "services": {"blog": {"loadbalancer": {"servers": servers}}},
    }


def test_a_reference_names_the_docker_provider_unless_a_container_defines_it() -> None:
    found = http_of(
        labelled(
            "http.routers.blog.middlewares=zip,zip@docker,local,local@docker,zip@file",
            "http.middlewares.both.chain.middlewares=zip@docker,local",
            "http.middlewares.sorry.errors.service=pages",
        ),
        labelled("http.middlewares.zip.compress=true", name="other"),
    )
    assert found["routers"]["blog"]["middlewares"] == ["zip", "zip", *["local@docker"] * 2, "zip@file"]
    assert found["middlewares"]["both"]["chain"]["middlewares"] == ["zip", "local@docker"]
    assert found["middlewares"]["sorry"]["errors"]["service"] == "pages@docker"


def test_a_router_does_not_fall_back_to_the_local_version_of_a_disputed_middleware() -> None:
    found = http_of(
        labelled("http.routers.blog.middlewares=auth", "http.middlewares.auth.basicauth.users=a"),
        labelled("http.middlewares.auth.basicauth.users=b", name="other"),
    )
    assert (found["routers"]["blog"]["middlewares"], found.get("middlewares")) == (["auth"], None)


def test_traefik_gets_no_default_router_that_leads_back_to_it() -> None:
    assert "routers" not in http_of(replace(labelled(), is_proxy=True))


@pytest.mark.parametrize(
    ("label", "message"),
    [
        ("http.routers.a.entrypoint=web", "a.entrypoint is unknown: did you mean entrypoints?"),
        ("http.routers.a.priority=high", "a.priority is 'high': write a whole number"),
        ("http.middlewares.a.headers=true", "a.headers takes no value"),
        ("http.middlewares.a.basicauth.users=", "middleware 'a' has no users"),
        ("docker.netwrok=a", "did you mean network?"),
        ("enabled=false", "traefik.enabled is unknown"),
        ("tls.stores.default.cert=a", "default.cert is unknown"),
        ("http.routers..rule=x", "can't be read"),
        ("tcp.routers.a.tls=true", "add the label traefik.tcp.routers.a.rule"),
    ],
)
def test_a_wrong_label_is_named_with_its_remedy(label: str, message: str) -> None:
    (refusal,) = refusals(labelled(label))
    assert message in str(refusal)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.ci
def test_damaged_labels_leave_valid_yaml_with_the_other_container_s_routes(seed: int) -> None:
    chance = random.Random(seed)
    for _ in range(60):
        given = random_labels(chance, "other")
        label = chance.choice(list(given))
        at = chance.randrange(len(label))
        given[label[:at] + chance.choice(("", "[", "[0]", ".", "\0", ".a" * 999)) + label[at:] * (at % 2)] = (
            "1"
        )
        servers = Server(labelled(), "10.0.0.1"), Server(TraefikLabels.of("other", given, [80]), "10.0.0.2")
        document = configuration(servers).document
        assert yaml.safe_load(document) == json.loads(document)
        assert "blog" in json.loads(document)["http"]["routers"]


@pytest.mark.parametrize("readiness", [*Readiness, None])
def test_only_a_ready_container_has_the_alias_of_its_labels(readiness: Readiness | None) -> None:
    names = tuple(f"name{number}" for number in range(2 * MAX_ALIASES))
    container = Container(
        id="c",
        members=(Member(name="blog", traefik=labelled(), readiness=readiness),),
        endpoints=(ContainerEndpoint(port="p", project="default", network="n", names=names),),
    )
    aliases = plan(container, {"n": NetworkFacts("default", [])}).ports[0].aliases
    assert (aliases[0], len(aliases)) == ("name0", MAX_ALIASES)
    assert (labelled().alias in aliases) == (readiness is Readiness.READY)


@pytest.mark.parametrize("text", ["", "true", "0", "65536", "٨٠", ":8099", "8099:80", "8099:latest"])
def test_traefik_s_own_label_needs_a_port(text: str) -> None:
    with pytest.raises(Invalid, match="name a port that is free in the container"):
        labels.read({"plait.traefik": text})


def test_a_support_bundle_has_a_host_s_other_reports_but_no_labels() -> None:
    kept, _ = Redactor(()).records({keys.traefik("h1"): b"{}", keys.standby("h1"): b""})
    assert list(kept) == [keys.standby("h1")]


def test_a_capital_in_a_labels_first_word_costs_the_containers_routes() -> None:
    capital = TraefikLabels.of("caps", {"Traefik.http.routers.caps.middlewares": "auth"}, [80])
    assert "label Traefik.http.routers.caps.middlewares" in str(*refusals(capital))
    assert [*http_of(capital, labelled())["routers"]] == ["blog"]


@pytest.mark.parametrize(
    ("label", "lacking", "having"),
    [
        ("http.middlewares.a.contenttype=true", (2, 11, 53), (3, 0, 0)),
        ("http.middlewares.a.forwardauth.maxResponseBodySize=1", (3, 6, 8), (2, 11, 38)),
        ("tcp.services.a.loadbalancer.healthcheck.port=1", (3, 5, 6), (3, 6, 0)),
    ],
)
def test_an_option_needs_the_release_that_has_added_it(label, lacking, having) -> None:
    assert "needs Traefik" in str(*refusals(labelled(label), Dialect(lacking)))
    assert not refusals(labelled(label), Dialect(having))


def test_the_docker_providers_default_rule_applies_or_the_container_has_no_routes() -> None:
    def document(rule: str) -> bytes:
        return configuration([Server(labelled(), "10.0.0.1")], Dialect(default_rule=rule)).document

    assert b"Host(`blog.example.com`)" in document("Host(`{{ normalize .Name }}.example.com`)")
    assert [*json.loads(document("Host(`{{ .ContainerName }}`)"))["http"]] == ["services"]
    assert b"routers" not in document("")
