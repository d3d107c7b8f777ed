"""From a label, a command or a file to an answer over verified TLS, at every host with a proxy."""

import json
from pathlib import Path

import pytest
from tests.lab.docker.containers import problems
from tests.lab.host_uplink.conftest import plait
from tests.lab.host_uplink.servers import is_silent
from tests.lab.https.stage import Stage

from plait.features.https.proxy.addresses import PROXIES, aliases
from plait.features.https.syntax import MAX_NAME
from plait.lab.image import IMAGE, PAGE
from plait.lab.outside import FAR_V4, FAR_V6
from plait.lab.waiting import wait_until

FORGED = {
    **dict.fromkeys(
        ("X-Forwarded-For", "X_Forwarded_For", "x-forwarded_for", "X-Real-IP", "X_REAL_IP"), "6.6.6.6"
    ),
    "Forwarded": "for=6.6.6.6",
    "X-Forwarded-Host": "6.6.6.6",
    "Connection": "X-Forwarded-For, X-Real-IP",
}


def test_a_label_gives_a_container_a_certificate_at_every_proxy(lab, stage: Stage) -> None:
    """The CA knows only h1's address, so h1 has to pass h2's challenge on."""
    name, failed = stage.name(), stage.ca.failed_challenges()
    stage.run(stage.network(), "app", f"plait.http={name.upper()}.", port=None)
    with stage.application("app"):
        for address in (stage.h1, stage.h2):
            assert json.loads(stage.browser.soon(name, address))["server"] == "app"
        for address, client in ((stage.h2, FAR_V4), (lab.settings.public_v6(1), FAR_V6)):
            seen = json.loads(stage.browser.request(name, address, headers=FORGED).body)["headers"]
            assert "6.6.6.6" not in str(seen)
            wanted = {
                "Host": name,
                "X-Forwarded-For": client,
                "X-Real-Ip": client,
                "X-Forwarded-Proto": "https",
            }
            assert wanted.items() <= dict(seen).items()
    assert stage.ca.failed_challenges() == failed
    moved = stage.browser.request(name, stage.h1, "/cart?item=1", port=80)
    assert (moved.status, moved.location) == (308, f"https://{name}/cart?item=1")
    assert stage.browser.request("other.example.com", stage.h1, port=80).status == 404
    assert stage.browser.request(name, stage.h1, "/.well-known/acme-challenge/x", port=80).status == 404
    stored = lab.frontend.run(lambda intent: intent.store.snapshot("plait/")).items.values()
    assert not any(b"PRIVATE KEY" in each.value for each in stored)


def test_a_stopped_site_keeps_its_name_and_restricts_its_paths(lab, stage: Stage) -> None:
    name, web = stage.name(), stage.network()

    def statuses() -> list[int]:
        return [stage.browser.request(name, stage.h1, path).status for path in ("/", "/api/x", "/open/x")]

    stage.run(web, "site", f"plait.http={name}", "plait.http.allow=192.0.2.1")
    stage.run(web, "api", f"plait.http={name}/api")
    stage.run(web, "open", f"plait.http={name}/open", "plait.http.allow=all")
    # The server has only the page /.
    wait_until(lambda: statuses() == [403, 403, 404], "the paths are restricted", timeout_s=40, every_s=0.2)
    stage.engines["h2"].docker("kill", "site")
    wait_until(
        lambda: "site-stopped" in plait(lab.host("h1"), "http", "list"), "the site is stopped", every_s=0.2
    )
    stage.run(stage.network(), "copy", f"plait.http={name}")
    stage.wait_for_problem("'copy'", f"plait http release {name}")
    assert statuses() == [403, 403, 404]
    plait(lab.host("h1"), "http", "release", name)
    assert stage.browser.soon(name, stage.h1) == PAGE.decode()


def test_a_created_container_closes_its_restricted_path(stage: Stage) -> None:
    name, web, docker = stage.name(), stage.network(), stage.engines["h2"].docker

    def statuses() -> list[int]:
        return [stage.browser.request(name, stage.h1, path).status for path in ("/", "/admin/x")]

    stage.run(web, "site", f"plait.http={name}")
    assert stage.browser.soon(name, stage.h1) == PAGE.decode()
    labels = f"--label=plait.http={name}/admin", "--label=plait.http.allow=192.0.2.1"
    docker("create", "--name=admin", f"--network={web}", *labels, IMAGE, "true")
    wait_until(lambda: statuses() == [200, 403], "the path is closed", every_s=0.2)
    stage.wait_until_well()
    docker("rm", "admin")
    wait_until(lambda: statuses() == [200, 404], "the site answers for the path", every_s=0.2)


@pytest.mark.slow
def test_projects_with_equal_addresses_get_their_own_requests_and_reach_nothing_else(
    lab, stage: Stage
) -> None:
    names, failed = {project: stage.name() for project in ("blue", "green")}, stage.ca.failed_challenges()
    # The subnet is that of the client and the CA, too.
    subnet = f"--subnet={FAR_V4.rpartition('.')[0]}.8/29"
    for (project, name), host in zip(names.items(), ("h1", "h2"), strict=True):
        web = stage.network(f"--opt=plait.project={project}", subnet, hosts=(host,))
        # A host routes no public subnet, but the lab's internet has addresses that are not public.
        with lab.frontend.in_project(project):
            lab.frontend.run(lambda intent, web=web: intent.networks.set(web, is_host_routed=False))
        assert stage.run(web, project, f"plait.http={name}", host=host, port=None) == FAR_V4
    with stage.application("blue", host="h1"), stage.application("green"):
        for project, name in names.items():
            for address in (stage.h1, stage.h2):
                assert json.loads(stage.browser.soon(name, address))["server"] == project
        with lab.frontend.in_project("green"):
            (service,) = lab.frontend.run(lambda intent: intent.services.list())
        with lab.frontend.in_project("blue"):
            ports = lab.frontend.run(lambda intent: intent.ports.list())
        blue = stage.engines["h1"].namespaces()["blue"]
        own = [each.ips[0] for each in ports if each.is_auxiliary]
        assert len(own) == 2
        for address in (*own, *PROXIES[:2], *aliases([service]).values()):
            assert all(is_silent(blue, address, port) for port in (80, 8080, 2019)), address
    assert stage.ca.failed_challenges() == failed
    for proxy in stage.proxies.values():
        listening = proxy.host.run("ip", "netns", "exec", proxy.namespace, "ss", "-Hltun").splitlines()
        assert sorted(each.split()[4] for each in listening) == ["*:443", "*:80", "*:8080"]

    other = stage.network("--opt=plait.project=green")
    stage.run(other, "thief", f"plait.http={names['blue'].title()}.")
    stage.wait_for_problem("'thief'", f"{names['blue']!r} belongs to another project")
    stage.engines["h1"].docker("rm", "--force", "blue")
    assert stage.browser.soon(names["blue"], stage.h1) == PAGE.decode()


@pytest.mark.slow
def test_a_label_chooses_names_and_ports(stage: Stage) -> None:
    web, (one, two, three, four) = stage.network(), (stage.name() for _ in range(4))
    failed = stage.ca.failed_challenges()
    stage.run(web, "several", f"plait.http={one}:8080, {two}:8080", "plait.health=tcp", port=8080)
    stage.run(web, "served", "plait.service=shop:81:3000,9000", f"plait.http={three}:3000", port=3000)
    stage.run(stage.network("--internal"), "internal", f"plait.http={four}")
    for name in (one, two, three, four):
        assert stage.browser.soon(name, stage.h1) == stage.browser.soon(name, stage.h2) == PAGE.decode()
    assert stage.ca.failed_challenges() == failed


@pytest.mark.slow
def test_a_label_that_is_no_host_name_never_reaches_caddy(lab, stage: Stage) -> None:
    web, before = stage.network(), [each.reloads() for each in stage.proxies.values()]
    for number, text in enumerate(("{env.HOME}.example.com", 'a.example.com"}', "*.example.com", "")):
        stage.run(web, f"bad{number}", f"plait.http={text}")
        wait_until(lambda number=number: f"'bad{number}'" in problems(lab, "h2"), "the label is refused")
    assert lab.frontend.run(lambda intent: intent.http_routes.list()) == []
    assert lab.frontend.run(lambda intent: intent.services.list()) == []
    assert all(each.reloads() - was <= 1 for each, was in zip(stage.proxies.values(), before, strict=True))


@pytest.mark.slow
def test_security_groups_judge_the_proxy_and_why_explains_it(lab, stage: Stage) -> None:
    h1, name, web = lab.host("h1"), stage.name(), stage.network()
    plait(h1, "group", "create", "shops", "--isolated")
    stage.run(web, "app", "plait.service=shop:80", f"plait.http={name}", "plait.groups=shops")
    stage.wait_for_problem(f"{name}: the proxy can't reach app", "allow group plait-proxy")
    wait_until(lambda: stage.browser.request(name, stage.h1).status in (502, 504), "the proxy is refused")
    question = "why", f"proxy-h1-{web}", "shop", "--port=80"
    assert "shops" in plait(h1, *question, status=1)
    plait(h1, "rule", "add", "shops", "--name=https", "--protocol=tcp", "--port=80", "--group=plait-proxy")
    assert stage.browser.soon(name, stage.h1) == PAGE.decode()
    assert "https" in plait(h1, *question)
    stage.wait_until_well()


@pytest.mark.slow
def test_a_command_and_a_file_route_to_a_service_of_ipv6(lab, stage: Stage, tmp_path: Path) -> None:
    """The CA reaches the proxies by IPv6, too."""
    h1, web = lab.host("h1"), stage.network("--ipv6", "--subnet=fd00:7::/64")
    by_command, by_file = stage.name(lab.settings.public_v6(2)), stage.name()
    stage.run(web, "app")
    plait(h1, "service", "create", "shop", f"--network={web}", "--port=80", "--address=fd00:7::80")
    plait(h1, "backend", "add", "shop", "app")
    plait(h1, "http", "create", by_command, "--service=shop")
    (file := tmp_path / "net.yaml").write_text(f"http:\n  {by_file}: shop\n")
    plait(h1, "apply", "-f", str(file))
    for name in (by_command, by_file):
        assert stage.browser.soon(name, stage.h1) == stage.browser.soon(name, stage.h2) == PAGE.decode()
    assert "proxy-" not in plait(h1, "export")
    plait(h1, "http", "delete", by_command)
    wait_until(lambda: stage.browser.request(by_command, stage.h1).status == 0, "the name is gone")
    assert stage.browser.soon(by_file, stage.h1) == PAGE.decode()
    plait(h1, "service", "delete", "shop", "--force")  # It would keep its network.


@pytest.mark.slow
def test_the_longest_host_name_gets_a_certificate(stage: Stage) -> None:
    name = ".".join(("a" * 63, "b" * 63, "c" * 63, "d" * 63, "example.com"))[-MAX_NAME:]
    stage.ca.records[name] = stage.h1
    stage.run(stage.network(), "app", f"plait.http={name}")
    assert stage.browser.soon(name, stage.h1) == stage.browser.soon(name, stage.h2) == PAGE.decode()
