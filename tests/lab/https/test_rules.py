"""Security groups around a site: `plait why`, rules by its name, and suggested rules."""

from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.lab.host_uplink.conftest import plait
from tests.lab.host_uplink.servers import ask, is_silent, serving
from tests.lab.https.far import far_address
from tests.lab.https.stage import Stage
from tests.support.internet import connect, resolve

from plait.lab.image import PAGE
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow


def test_why_follows_a_visitor_through_the_proxy(lab, stage: Stage) -> None:
    h1, name = lab.host("h1"), stage.name()
    plait(h1, "group", "create", "sites", "--isolated")
    stage.run(
        stage.network(), "app", f"plait.http={name}", "plait.groups=sites", f"plait.http.allow={FAR_V4}"
    )
    stage.wait_for_problem("the proxy can't reach app", "host h1", "host h2")
    assert "answers 403" in plait(h1, "why", "internet", f"{name}:443", status=1)
    question = "why", f"--from-outside={FAR_V4}", f"{name}:443"
    remedy = "rule add sites --protocol tcp --port 80 --group plait-proxy"
    assert remedy in plait(h1, *question, status=1)
    assert name not in plait(h1, "who", "app")
    plait(h1, *remedy.split())
    assert f"visitors of {name} to tcp 80: {FAR_V4}" in plait(h1, "who", "app")
    wait_until(lambda: " ok " in plait(h1, "http", "list"), "the site is well", timeout_s=40)
    plait(h1, *question)
    assert stage.browser.request(name, stage.h1).body == PAGE.decode()


def test_a_domain_opens_only_the_sites_of_a_host_and_private_addresses_within_its_prefix(
    lab, stage: Stage
) -> None:
    h1, web, private = lab.host("h1"), stage.network(), far_address(lab, "192.168.78.5")
    beside = far_address(lab, "192.168.78.6")
    beyond = far_address(lab, "192.168.79.5")
    login, registry = stage.name(), stage.name(private)
    plait(h1, "group", "create", "sandbox", "--egress=deny")
    plait(h1, "rule", "add", "sandbox", "--egress", f"--domain={login},{registry}")
    stage.run(web, "login", f"plait.http={login}")
    stage.run(web, "client", "plait.groups=sandbox")
    wait_until(lambda: " ok " in plait(h1, "http", "list"), "the site is well", timeout_s=40)
    client = SimpleNamespace(namespace=stage.engines["h2"].namespaces()["client"])
    with stage.ca.trust.wrap_socket(connect(client, resolve(client, login)), server_hostname=login):
        assert "the proxy on" in plait(h1, "why", "client", f"{login}:443")
    with serving(h1.namespace, "host", 81), serving(lab.provider.far, "registry", 81):
        for name, address, reason in ((login, stage.h1, "a host's own"), (registry, private, "not a public")):
            assert is_silent(client.namespace, resolve(client, name), 81)
            explained = plait(h1, "why", "client", f"{name}:81", f"--to-address={address}", status=1)
            assert reason in explained
            assert f"--domain {name} --cidr {address}" in explained
        plait(h1, "rule", "add", "sandbox", "--egress", f"--domain={registry}", "--cidr=192.168.78.0/24")
        wait_until(lambda: ask(client.namespace, resolve(client, registry), 81), "the registry answers")
        plait(h1, "why", "client", f"{registry}:81", f"--to-address={private}")
        plait(h1, "why", "client", f"{registry}:81")
        assert is_silent(client.namespace, resolve(client, login), 81)
        assert is_silent(client.namespace, beside, 81)
        stage.ca.records[registry] = beyond
        assert resolve(client, registry) == beyond
        assert is_silent(client.namespace, beyond, 81)


def test_suggested_rules_keep_a_site_that_had_no_visitor(lab, stage: Stage, tmp_path: Path) -> None:
    h1, name = lab.host("h1"), stage.name()
    labels = (
        f"com.docker.compose.{label}" for label in ("project=idle", "service=web", "container-number=1")
    )
    stage.run(stage.network(), "idle", f"plait.http={name}", *labels)
    stage.browser.soon(name, stage.h1)
    rules = plait(h1, "suggest", "--for=1s", "--compose=idle").partition("\nwatched")[0]
    (file := tmp_path / "rules.yaml").write_text(rules)
    assert "ingress: deny" in rules
    plait(h1, "apply", "-f", str(file), "--wait")
    assert stage.browser.request(name, stage.h1).body == PAGE.decode()
