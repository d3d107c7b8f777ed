"""A deployment's dealings with the sites and the services behind them, on a model of Docker."""

import asyncio
import dataclasses
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace

import msgspec
import pytest
from tests.unit.ansible.collection import turns
from tests.unit.docker.compose.world import BLANK, NETWORK, Instance, mounting
from tests.unit.docker.test_deploy import ROLLS, project

from plait.docker.compose.executor import Executor
from plait.docker.compose.facts import ClusterFacts
from plait.docker.deploy import backends, changes, deploying, services, sites
from plait.docker.deploy.changes import Change, Way
from plait.docker.deploy.judge import Answer, Finding, Verdict
from plait.docker.deploy.notes import Notes
from plait.docker.deploy.rollback import roll_back
from plait.docker.deploy.rollout import Rollout
from plait.docker.deploy.watching import Failure, Watcher
from plait.net.containers.listeners import SocketEnd
from plait.net.docker.containers import Container
from plait.net.docker.engine import DockerEngine

WEB = {"labels": {"plait.http": "a.example:80"}, "depends_on": {"api": {}}, "image": "nginx"}
API = {"labels": {"plait.service": "api:80:8000"}}


def container(service, number=1, *, settings=API, program="app", status="running"):
    shown = msgspec.to_builtins(Instance(service, number, "", "always", status).inspected())
    shown["Config"]["Labels"] |= settings["labels"]
    shown["State"]["StartedAt"] = f"{'0001' if status == 'created' else '2020'}-01-01T00:00:00Z"
    shown["NetworkSettings"]["Networks"][NETWORK]["IPAddress"] = f"10.0.{len(service)}.{number}"
    shown["NetworkSettings"]["SandboxKey"] = shown["Id"]
    return msgspec.convert(shown | {"Path": program, "Mounts": []}, Container)


@dataclasses.dataclass
class Host:
    """`statuses`: the answers by container name. A reload or a restart `cures` a container."""

    containers: list
    statuses: dict
    cures: bool = True
    commands: list = dataclasses.field(default_factory=list)
    output: list = dataclasses.field(default_factory=list)

    def run(self, command, name, *_):
        self.commands.append((command, name))
        if self.cures:
            self.statuses[name] = 200

    def lines(self, *arguments):
        return [f"log of {arguments[-1]}"]


@pytest.fixture
def begin(monkeypatch):
    """Return a function that begins a deployment of all services on a host."""

    def begin(host, *, runs_on=None, with_data=(), **more):
        def inside(name, get):
            return Answer(get.args[0].name, host.statuses[name])

        monkeypatch.setattr(sites, "daemon", lambda: SimpleNamespace(path_of=str))
        monkeypatch.setattr(sites.namespaces, "inside", inside)
        monkeypatch.setattr(Watcher, "docker", host)
        monkeypatch.setattr("time.sleep", lambda _: None)
        caller = SimpleNamespace(
            remark=host.output.append, warn=lambda t: host.output.append(f"warning: {t}")
        )
        clients = SimpleNamespace(caller=caller, docker=lambda _: [*host.containers])
        cluster = ClusterFacts(host="h1", stored=BLANK, runs_on=runs_on or {})
        watcher = Watcher(project(**{"web": WEB, "api": API} | more), clients, cluster)
        counts = {each.origin.service: 1 for each in host.containers}
        watcher.note_what_works(counts, asks=True)
        return Rollout(watcher, counts, [*host.containers], with_data, False)

    return begin


@pytest.mark.parametrize(
    ("web", "old", "new", "fails"),
    [
        (WEB, 200, 500, True),
        (WEB, 404, 0, True),
        (WEB, 200, 404, False),
        (WEB, 500, 500, False),
        (WEB, 0, 0, False),
        (WEB | {"depends_on": {}}, 200, 500, False),
    ],
)
def test_a_new_container_behind_a_site_is_held_to_the_answer_of_the_old_one(begin, web, old, new, fails):
    host = Host([container("api")], {"shop-api-1": old, "shop-api-2": new})
    watcher = begin(host, web=web).watcher
    watcher.note_backends(host.containers)
    assert any("not judged: api:80" in line for line in host.output) is (old in (0, 500))
    assert bool([*watcher.findings([container("api", 2)], asks=True)]) is fails


@pytest.mark.parametrize(("name", "is_published"), [("api", True), ("web", True), ("api", False)])
def test_services_without_labels_are_asked_where_they_listen_if_visitors_reach_them(
    begin, monkeypatch, name, is_published
):
    ends = [("0.0.0.0", 8000), ("::", 8000), ("127.0.0.11", 4001), ("127.0.0.1", 9), ("::", 6379)]
    monkeypatch.setattr(backends, "listeners_in", lambda *_: [SocketEnd(*end) for end in ends])
    plain = {"labels": {}}
    old, new = (container(name, number, settings=plain) for number in (1, 2))
    web = WEB | plain | {"ports": [{"target": 80, "published": "80"}] * is_published}
    watcher = begin(Host([old], {old.id: 200, new.id: 500}), web=web, api=plain).watcher
    watcher.note_backends([old])
    failing = [finding.site for finding in watcher.findings([new], asks=True)]
    assert failing == [f"{name}:8000"] * is_published


def test_no_request_goes_to_a_databases_port():
    one = container("api", settings={"labels": {"plait.service": "api:80:81,53/udp,5432,7000:6379"}})
    assert [(site.name, site.port) for site in backends.ports_of(one)] == [("api:80", 81)]


@pytest.mark.parametrize(
    ("text", "is_used", "rolls"),
    [
        ("upstream a { server api:80; } proxy_pass http://a;", True, False),
        ("resolver 127.0.0.11; proxy_pass http://api.plait.internal;", True, False),
        ("fastcgi_pass ${BACKEND}:9000;", False, False),
        ("upstream api { server shop:80; } proxy_pass http://api;", True, True),
        ("upstream a { server api:80 resolve; } proxy_pass http://a;", True, True),
        ("proxy_pass http://shop.plait.internal; # proxy_pass http://api;", True, True),
        ("resolver 127.0.0.11; set $a api; proxy_pass http://$a;", True, True),
        ("root /srv/api;", False, True),
        ("proxy_pass https://api.example.com;", True, True),
        ("upstream a { server api.example.com:443; } proxy_pass http://a;", True, True),
        ("proxy_pass http://api.shop_default:80;", True, False),
        ("proxy_pass http://api.h1.plait.internal./;", True, False),
        ("location / { root /srv; add_header Link http://api; } include mime.types;", True, True),
        ("location / { set $a api; include snippets/proxy; }", True, False),
        ("db_pass = secret; location / { set $a api; include snippets/proxy; }", True, False),
    ],
)
@pytest.mark.parametrize("mounted", ["", "/site.conf"])
def test_a_site_uses_the_services_that_its_configuration_names(text, is_used, rolls, mounted):
    api = ROLLS | {"labels": {"plait.service": "shop:80"}, "depends_on": {"db": {}}}
    api["networks"] = {"default": {"aliases": ["php"]}}
    with TemporaryDirectory(dir="/var/tmp") as folder:  # Nothing below /dev counts as a mount.
        Path(folder, "site.conf").write_text(text)
        web = WEB | {"depends_on": {}} | mounting(f"{folder}{mounted}:/etc/nginx:ro")
        web["environment"] = {"BACKEND": "php"} if "BACKEND" in text else {}
        own = project([container("api", settings=api)], web=web, api=api, db={})
        assert backends.used_by(own, "web") == ({"api", "db"} if is_used else set())
        for hosts in ([], ["h2"]):
            cluster = ClusterFacts(host="h1", stored=BLANK, runs_on={"web": hosts})
            way = changes.plan(own, cluster, ["api"], {})["api"].way
            assert (way is changes.Way.ROLL) is (rolls or not hosts)


@pytest.mark.parametrize(("image", "rolls"), [("nginx:alpine", True), ("acme/nginx:1", False)])
def test_only_the_official_image_adds_no_backend_to_a_mounted_static_site(monkeypatch, image, rolls):
    monkeypatch.setattr(backends, "_settings", lambda *_: "server { location / { root /srv; } }")
    own = project(web=WEB | {"image": image}, api=API)
    cluster = ClusterFacts(host="h1", stored=BLANK, runs_on={"web": ["h2"]})
    assert bool(backends.remembered(own, cluster, "api", [])) is not rolls


@pytest.mark.parametrize(("zone", "rolls"), [("plait.internal", True), ("example.com", False)])
def test_a_variable_of_an_nginx_names_a_service_only_in_the_clusters_zone(zone, rolls):
    api = ROLLS | {"labels": {"plait.service": "shop:80"}}
    web = WEB | {"depends_on": {}, "environment": {"API": "https://api.example.com/v1"}}
    own = dataclasses.replace(project([container("api", settings=api)], web=web, api=api), dns_zone=zone)
    cluster = ClusterFacts(host="h1", stored=BLANK, runs_on={"web": ["h2"]})
    assert (changes.plan(own, cluster, ["api"], {})["api"].way is changes.Way.ROLL) is rolls


@pytest.mark.parametrize(
    ("program", "status", "with_data", "commands"),
    [
        ("nginx", 502, (), ["exec"]),
        ("nginx", 0, ("web",), ["exec"]),
        ("nginx", 500, (), []),
        ("app", 504, (), ["restart"]),
        ("app", 504, ("web",), []),
        ("app", 0, (), []),
    ],
)
@pytest.mark.parametrize("cures", [True, False])
def test_a_site_that_has_lost_its_backend_is_refreshed_once(
    begin, monkeypatch, program, status, with_data, commands, cures
):
    host = Host([container("web", settings=WEB, program=program)], {"shop-web-1": status}, cures)
    rollout, clock = begin(host, with_data=with_data), iter(range(0, 1000, 10))
    monkeypatch.setattr("plait.docker.deploy.watching.time.monotonic", lambda: next(clock))
    if commands and cures:
        rollout.verify(["web"])
    else:
        with pytest.raises(Failure):
            rollout.verify(["web"])
    assert [command for command, _ in host.commands] == commands


@pytest.mark.parametrize(
    ("image", "balancer", "number", "output"),
    [
        (
            "nginx",
            "shop",
            2,
            ["warning: service 'api' has lost an address", "not judged: the sites of web on h2"],
        ),
        ("nginx", "api", 2, ["not judged: the sites of web on h2"]),
        ("shop", "shop", 2, ["not judged: the sites of web on h2"]),
        ("nginx", "shop", 1, []),
    ],
)
def test_the_sites_of_another_host_are_reported_after_a_replacement(begin, image, balancer, number, output):
    host = Host([container("api", settings={"labels": {"plait.service": f"{balancer}:80"}})], {})
    rollout = begin(host, runs_on={"web": ["h2"]}, web=WEB | {"image": image})
    host.containers = [container("api", number)]
    rollout.name_unasked_sites()
    assert [line.partition(",")[0] for line in host.output] == output


def test_a_failed_site_brings_the_last_lines_of_the_replaced_containers(begin):
    host = Host([web := container("web", settings=WEB), container("api")], {"shop-web-1": 200})
    rollout = begin(host)
    host.containers = [web, container("api", 2)]
    roll_back(rollout, {}, [Finding(web, Verdict.FAILS, "answers 500", "a.example")])
    assert [line for line in host.output if "log of" in line] == ["  log of shop-api-2"]


@pytest.mark.parametrize(
    ("before", "site", "waits"),
    [(502, "a.example", True), (200, "a.example", False), (200, "new.example", False)],
)
def test_the_playbook_goes_on_to_later_hosts_only_if_the_site_was_down_before(begin, before, site, waits):
    host = Host([web := container("web", settings=WEB)], {"shop-web-1": before})
    rollout = begin(host, runs_on={"api": ["h2"]})
    roll_back(rollout, {}, [Finding(web, Verdict.FAILS, "answers 502", site)])
    output = "\n".join(host.output)
    assert (turns.awaits_fix("deploy", output), turns.awaits_fix("finish", output)) == (waits, False)


def test_the_playbook_shows_each_way_of_a_change():
    lines = [str(Change("api", way, (), obstacle="has data")) for way in Way]
    assert turns.replacements("\n".join(("build api", "  restart of a build", *lines))) == lines


def test_a_site_that_worked_before_an_interruption_still_counts(begin):
    host = Host([container("web", settings=WEB)], {"shop-web-1": 500})
    watcher, plan = begin(host).watcher, SimpleNamespace(chosen=["web"], is_partial=False)
    deploying._begin(watcher, plan, Notes(former={"web": []}, answered={("web", "a.example")}), asks=True)
    assert [watcher.has_worked(each) for each in watcher.findings(host.containers, asks=True)] == [True]


def needing(name, **how):
    return {"depends_on": {name: how}}


def test_a_change_reaches_only_the_dependents_that_demand_it(monkeypatch):
    monkeypatch.setattr(services, "is_outdated", lambda _, one: one.origin.service == "db")
    settings = {
        "db": {},
        "api": ROLLS | needing("db", restart=True),
        "cron": needing("api", restart=True),
        "idle": needing("db"),
        "tap": {"network_mode": "service:db"},
        "web": needing("idle", restart=True),
    }
    own = project([*map(container, settings)], **settings)
    cluster = ClusterFacts(host="h1", stored=BLANK)
    assert [*map(str, changes.plan(own, cluster, settings, {"shop-web-1": ["web.conf"]}).values())] == [
        "stop and start db, which shares a namespace or its mounts",
        "rolling update of api, as its depends_on demands",
        "restart cron, which has no load balancer, as its depends_on demands",
        "stop and start tap, which shares a namespace or its mounts",
        "restart web, which has no load balancer, for its changed web.conf",
    ]


def test_no_up_replaces_a_service_together_with_its_dependents(begin, monkeypatch):
    settings = {"db": {}, "api": needing("db"), "cache": needing("api"), "web": needing("cache")}
    host = Host([*map(container, settings)], {})
    rollout, ups = begin(host, **settings), []
    monkeypatch.setattr(Rollout, "up", lambda _, names, *flags: ups.append((names, *flags)))
    due = {name: changes.Change(name, changes.Way.REPLACE, ()) for name in ("db", "cache", "web")}
    deploying._replace(rollout, due, dict(due))
    assert ups == [(["db"], "--no-start"), (["cache"], "--no-start"), ([*settings], "--detach")]


@pytest.mark.parametrize("is_partial", [False, True])
def test_a_rolling_update_starts_the_dependency_that_was_replaced_for_it(begin, monkeypatch, is_partial):
    host, started = Host([container("db"), old := container("api")], {}), []
    rollout = dataclasses.replace(begin(host, db={}, api=API | needing("db")), is_partial=is_partial)

    def up(_, step, *flags):
        if "--detach" in flags:
            needed = () if "--no-deps" in flags else services.needs(config, step.services)
            started.append({*step.services, *needed})

    config = rollout.watcher.project.config
    monkeypatch.setattr(Executor, "up", up)
    monkeypatch.setattr(Rollout, "hold", lambda *_, **__: None)
    due = changes.Change("db", changes.Way.REPLACE, ()), changes.Change("api", changes.Way.ROLL, [old])
    deploying._roll(rollout, rollout.counts, {change.service: change for change in due})
    assert started == [{"db", "api"}]


@pytest.mark.parametrize(
    ("db", "status", "starts"),
    [
        ({}, "created", True),
        ({}, "exited", False),
        (needing("api", condition="service_completed_successfully"), "created", False),
    ],
)
def test_a_failure_starts_the_database_that_was_replaced_and_not_started_yet(begin, db, status, starts):
    host = Host([container("db")], {})
    rollout = begin(host, with_data=["db"], db=db)
    host.containers = [container("db", 2, status=status)]
    roll_back(rollout, {}, ())
    assert host.commands == [("start", "shop-db-2")] * starts


@pytest.mark.parametrize("status", [200, 500])
def test_a_new_container_is_held_from_before_its_start_until_it_has_answered(begin, monkeypatch, status):
    site = {"labels": {"plait.http": "a.example:80"}}
    host = Host([old := container("api", settings=site)], {"shop-api-1": 200, "shop-api-2": status})
    rollout, steps = begin(host, api=site), host.commands

    def up(_, names, flag, *flags, more):
        new = container("api", 2, settings=site, status="created" if flag == "--no-start" else "running")
        host.containers = [old, new]
        steps.append(flag)

    monkeypatch.setattr(Rollout, "up", up)
    monkeypatch.setattr(Rollout, "hold", lambda _, ids, beside=(): steps.append((ids, [*beside])))
    with suppress(Failure):
        rollout.roll("api", [old])
    end = [(["shop-api-2"], []), ("stop", "shop-api-1")] if status == 200 else [("stop", "shop-api-2")]
    assert steps[:-1] == ["--no-start", (["shop-api-2"], ["shop-api-1"]), "--detach", *end]


def test_a_return_to_the_serving_release_after_an_interruption_does_not_hold_it(begin, monkeypatch):
    host, held = Host([container("api"), unjudged := container("api", 2)], {}), []
    monkeypatch.setattr(Rollout, "up", lambda *_, **__: None)
    monkeypatch.setattr(Rollout, "hold", lambda _, ids, beside=(): held.extend(ids if beside else ()))
    begin(host).roll("api", [unjudged])
    assert (held, host.commands) == ([], [("stop", "shop-api-2"), ("rm", "shop-api-2")])


def test_a_deployment_inspects_its_own_containers_each_time_and_others_only_once():
    foreign = API | {"labels": {"com.docker.compose.project": "blog"}}
    present = {c.id: c for c in (container("api"), container("wiki", settings=foreign))}
    asked = []

    class Engine(DockerEngine):
        async def containers(self):
            return [*present.values()]

        async def container(self, id):
            asked.append(present[id].name)
            return present[id]

    clients = SimpleNamespace(docker=lambda work: asyncio.run(work(Engine(None))))
    watcher = Watcher(project(api=API), clients, ClusterFacts(host="h1", stored=BLANK))
    watcher.inspect(["api"])
    ended = container("api", status="exited")
    present[ended.id] = ended
    assert watcher.inspect(["api"]) == [ended]
    assert asked == ["shop-api-1", "shop-wiki-1", "shop-api-1"]
    assert [c.name for c in watcher.project.strangers] == ["shop-wiki-1"]
