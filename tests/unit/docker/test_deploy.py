"""The decisions of `plait docker deploy`."""

import dataclasses
import os
import time
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec
import pytest
from tests.unit.docker.compose.world import BLANK, NAMED, NETWORK, TEXT, Instance, World, config_of, mounting

from plait.docker.compose.declarations import offer
from plait.docker.compose.facts import ClusterFacts
from plait.docker.deploy import judge, mounted_files, services, sites
from plait.docker.deploy.judge import Answer, Finding, Verdict
from plait.docker.deploy.notes import Former, Notes, Run
from plait.frontends.engines.labels import Site
from plait.model.checks import Invalid
from plait.model.compose.applications import ApplicationService, Mode
from plait.net.docker.containers import Container
from plait.net.docker.objects import Image

STARTS, FALTERS, FAILS, UNKNOWN = Verdict
ROLLS = {"labels": {"plait.service": "api:80"}, "healthcheck": {"test": ["CMD", "true"]}}


@pytest.fixture
def tmp_path():
    """The usual one may be in /dev/shm, and nothing below /dev is data."""
    with TemporaryDirectory(dir="/var/tmp") as folder:
        yield Path(folder)


def container(status="running", *, at=100, health="", policy="", labels=None, mounts=(), id="a", **state):
    """Return the container of service api, which has started `at` a time; None: never."""
    shown = msgspec.to_builtins(Instance("api", 1, "", policy, status).inspected())
    shown["State"] |= {"Running": status in ("running", "restarting", "paused"), **state}
    shown["State"]["Health"] = {"Status": health} if health else None
    if at is not None:
        shown["State"]["StartedAt"] = datetime.fromtimestamp(at, UTC).isoformat()
    shown["Config"] |= {"Labels": shown["Config"]["Labels"] | (labels or {}), "ExposedPorts": {"81/tcp": {}}}
    mounts = [{"Type": "bind", "Source": str(path), "Destination": "/absent"} for path in mounts]
    return msgspec.convert(shown | {"Id": id, "Mounts": mounts}, Container)


def project(own=(), checkout=None, **by_name):
    host = World(config_of(**by_name)).hosts["h1"]
    host.check_out(checkout or {})
    return dataclasses.replace(host.project(), containers=own)


@pytest.mark.parametrize(
    ("one", "verdict"),
    [
        (container(), None),
        (container(at=106), STARTS),
        (container(health="healthy"), None),
        (container(health="healthy", at=106), STARTS),
        (container(health="starting"), STARTS),
        (container(health="unhealthy"), FAILS),
        (container("exited"), None),
        (container("exited", policy="on-failure"), None),
        (container("exited", ExitCode=1), FAILS),
        (container("exited", policy="unless-stopped"), FAILS),
        (container("exited", labels={"plait.http": "a.example"}), FAILS),
        (container("exited", Error="port is already allocated"), FAILS),
        (container("created", at=None), FAILS),
        (container("restarting", at=104), FALTERS),
        (container("restarting", at=106), FAILS),
        (container("paused", Paused=True), UNKNOWN),
    ],
)
def test_a_container_works_if_it_runs_steadily_or_is_a_job_that_ended_well(one, verdict):
    finding = judge.of_container(one, 110, patient_until=105)
    assert (finding and finding.verdict) == verdict


@pytest.mark.parametrize(("at", "verdict"), [(103, STARTS), (100, None)])
def test_a_container_that_has_crashed_has_to_run_twice_as_long(at, verdict):
    restarted = msgspec.structs.replace(container(at=at), restart_count=1)
    finding = judge.of_container(restarted, 110, patient_until=105)
    assert (finding and finding.verdict) == verdict


@pytest.mark.parametrize(("served_s", "verdict"), [(0, None), (2, None), (86400, FAILS)])
def test_a_worker_that_exits_with_0_is_no_job_if_it_ran_for_longer_before(served_s, verdict):
    ended = container("exited", FinishedAt=datetime.fromtimestamp(103, UTC).isoformat())
    finding = judge.of_container(ended, 110, patient_until=105, served_s=served_s)
    assert (finding and finding.verdict) == verdict


@pytest.mark.parametrize(
    ("of_broken", "of_working", "has_failed"),
    [
        (FAILS, STARTS, False),
        (FAILS, FALTERS, False),
        (FAILS, UNKNOWN, True),
        (STARTS, FAILS, True),
        (FALTERS, UNKNOWN, False),
    ],
)
def test_what_was_down_before_does_not_end_the_wait_for_what_worked(of_broken, of_working, has_failed):
    findings = [Finding(container(), of_broken, "broken"), Finding(container(), of_working, "working")]
    assert judge.has_failed(findings, lambda finding: finding.text == "working") is has_failed


def test_a_container_with_a_published_port_is_no_job():
    shown = msgspec.to_builtins(container("exited")) | {"HostConfig": {"PortBindings": {"80/tcp": [{}]}}}
    assert judge.of_container(msgspec.convert(shown, Container), 110, patient_until=0).verdict is FAILS


def test_a_container_may_be_unhealthy_while_others_start():
    assert judge.of_container(container(health="unhealthy"), 110, patient_until=120).verdict is FALTERS


@pytest.mark.parametrize("status", ["exited", "restarting"])
@pytest.mark.parametrize(("code", "end"), [(137, "has run out of memory"), (1, "has exited with status 1")])
def test_a_container_is_out_of_memory_only_if_its_first_process_was_killed(status, code, end):
    ended = container(status, ExitCode=code, OOMKilled=True, FinishedAt="2020-01-01T00:00:00Z")
    assert str(judge.of_container(ended, 110, patient_until=0)).startswith(f"container shop-api-1 {end}")


@pytest.mark.parametrize(
    ("answer", "patience_s", "verdict"),
    [
        *((Answer("a", status), 0, None) for status in (200, 302, 401, 404, 499)),
        (Answer("a", 500), 5, FAILS),
        (Answer("a", 500), 35, FALTERS),
        (Answer("a", 502), 5, FALTERS),
        (Answer("a", 502), 0, FAILS),
        (Answer("a", 0), 0, FAILS),
        (Answer("a", 503), 0, FAILS),
        (Answer("a", 503, has_retry_after=True), 0, UNKNOWN),
        (Answer("a", None), 0, UNKNOWN),
    ],
)
def test_a_site_must_not_answer_with_a_5xx(answer, patience_s, verdict):
    finding = judge.of_answer(container(), answer, 10, patience_s=patience_s)
    assert (finding and finding.verdict) == verdict


@pytest.mark.parametrize(
    ("site", "needs", "log", "verdict"),
    [
        ("a.example", (), "", FAILS),
        ("a.example", (), "app.plait.internal could not be resolved", UNKNOWN),
        ("", (), "can't connect to http://app/jobs", UNKNOWN),
        ("", (), 'File "/app/worker.py", line 3, in my-app', FAILS),
        ("", ("app",), "", UNKNOWN),
        ("", (), 'host not found in upstream "app:8000"', UNKNOWN),
        ("", ("db",), "the application lacks a key", FAILS),
    ],
)
def test_only_a_failure_that_may_be_due_to_an_absent_service_is_excused(site, needs, log, verdict):
    finding = Finding(container(), FAILS, "fails", site)
    assert judge.excused(finding, ["app"], needs=needs, log=log).verdict is verdict


@pytest.mark.parametrize(("runs_on", "undeployed"), [({}, {"app", "mailer"}), ({"app": ["h2"]}, set())])
def test_a_stopped_service_of_a_deployed_host_is_absent_but_not_undeployed(runs_on, undeployed):
    placed = tuple(ApplicationService(name=name, hosts=("h2",)) for name in ("app", "mailer"))
    placed += (
        ApplicationService(name="seed", hosts=("h2",), mode=Mode.JOB),
        ApplicationService(name="own", hosts=("h1", "h2")),
    )
    cluster = ClusterFacts(host="h1", stored=msgspec.structs.replace(BLANK, services=placed), runs_on=runs_on)
    assert services.absent(cluster) == {"app", "mailer"} - runs_on.keys()
    assert services.undeployed(cluster) == undeployed


@pytest.mark.parametrize(("hosts", "absent"), [(("h1",), {"api"}), ((), set())])
def test_a_service_that_is_not_placed_is_absent_once_another_one_is_placed(hosts, absent):
    placed = (ApplicationService(name="api"), ApplicationService(name="web", hosts=hosts))
    cluster = ClusterFacts(host="h1", stored=msgspec.structs.replace(BLANK, services=placed))
    assert (services.absent(cluster), services.undeployed(cluster)) == (absent, set())


@pytest.mark.parametrize(("address", "asked"), [("10.0.0.2", "10.0.0.2"), ("", "127.0.0.1")])
def test_a_container_in_the_hosts_network_is_asked_on_loopback(address, asked):
    shown = msgspec.to_builtins(container())
    shown["NetworkSettings"]["Networks"][NETWORK]["IPAddress"] = address
    assert sites.address_of(msgspec.convert(shown, Container)) == asked


@pytest.mark.parametrize(
    ("labels", "expected"),
    [
        ({"plait.service": "api:80"}, []),
        ({"plait.http": "a.example,b.example:82/c"}, [Site("a.example", 81), Site("b.example/c", 82, "/c")]),
        ({"plait.http": "a.example/c", "plait.http.strip": "true"}, [Site("a.example/c", 81)]),
        ({"plait.http": "a.example", "plait.service": "api:80:8000"}, [Site("a.example", 8000)]),
        ({"plait.http": "a.example", "plait.http.backend": "grpc"}, [Site("a.example", 81, "/", "grpc")]),
        ({"plait.http": ""}, []),
        ({"traefik.http.routers.a.rule": "Host(`a.example`)"}, [Site("a.example", 81)]),
        ({"traefik.http.routers.a.rule": "Host(`a.example`) && PathPrefix(`/b`)"}, []),
        ({"traefik.http.routers.a.rule": "Host(`a.example`)", "traefik.enable": "false"}, []),
        (
            {
                "traefik.http.routers.a.rule": "Host(`a.example`)",
                "traefik.http.routers.a.service": "api@internal",
                "traefik.http.services.dummy.loadbalancer.server.port": "9999",
            },
            [],
        ),
    ],
)
def test_labels_give_the_port_and_path_at_which_a_container_is_asked(labels, expected):
    assert list(sites.sites_of(container(labels=labels))) == expected


@pytest.mark.parametrize(
    ("settings", "obstacle"),
    [
        ({}, ""),
        ({"labels": {"traefik.enable": "true"}}, ""),
        ({"labels": {"plait.http": "a.example", "plait.rolling": "true"}}, ""),
        (
            {"labels": {"plait.http": "a.example", "plait.rolling": "False"}},
            "has the label plait.rolling=false",
        ),
        ({"labels": {}}, "has no load balancer"),
        ({"healthcheck": None}, "has no health check"),
        ({"healthcheck": {"disable": True}}, "has no health check"),
        ({"ports": [{"target": 80}]}, "has ports"),
        ({"container_name": "api"}, "has a container_name"),
        ({"networks": {"default": {"ipv4_address": "10.0.0.9"}}}, "has a fixed address"),
        ({"network_mode": "host"}, "shares a namespace or its mounts"),
        (NAMED, "has data"),
        (mounting("./uploads:/uploads"), "has data"),
        (mounting("./uploads:/uploads:ro"), ""),
        (mounting("./app.conf:/app.conf"), ""),
    ],
)
def test_a_service_rolls_unless_it_has_an_obstacle(settings, obstacle):
    own = project([container()], {"/shop/app.conf": TEXT}, api=ROLLS | settings)
    assert services.obstacle_to_rolling(own, "api", has_data=services.has_data(own, "api")) == obstacle


@pytest.mark.parametrize(
    ("of_image", "in_files", "rolls"),
    [
        (None, None, False),
        (None, {"interval": "1s"}, False),
        ({"Test": ["CMD", "true"]}, None, True),
        ({"Test": ["CMD", "true"]}, {"interval": "1s"}, True),
        ({"Test": ["CMD", "true"]}, {"disable": True}, False),
        ({"Test": ["NONE"]}, None, False),
    ],
)
def test_the_health_check_of_the_new_release_counts(of_image, in_files, rolls):
    image = msgspec.convert({"Id": "image", "Config": {"Healthcheck": of_image}}, Image)
    own = project([container(health="healthy")], api=ROLLS | {"healthcheck": in_files})
    own = dataclasses.replace(own, images={"api": image})
    assert services.obstacle_to_rolling(own, "api", has_data=False) == (
        "" if rolls else "has no health check"
    )


def test_the_volume_of_an_image_is_data():
    shown = msgspec.to_builtins(container())
    shown["Mounts"] = [{"Type": "volume", "Name": "a" * 64, "Destination": "/data", "RW": True}]
    assert services.has_data(project([msgspec.convert(shown, Container)], api={}), "api")


@pytest.mark.parametrize(("image", "is_outdated"), [("image", False), ("former", True)])
def test_a_container_of_another_image_is_outdated(image, is_outdated):
    own = dataclasses.replace(project(api={}), images={"api": msgspec.convert({"Id": "image"}, Image)})
    assert services.is_outdated(own, msgspec.structs.replace(container(), image=image)) is is_outdated


def test_a_service_does_not_roll_under_a_sidecar():
    own = project([container()], api=ROLLS, sidecar={"network_mode": "service:api"})
    assert services.obstacle_to_rolling(own, "api", has_data=False).startswith("shares")


def test_a_wrong_value_of_a_label_is_refused():
    with pytest.raises(Invalid, match="migration of service 'api' can't be 'first': write true or"):
        services.check_labels(config_of(api={"labels": {"plait.migration": "first"}}))
    with pytest.raises(Invalid, match="rolling of service 'api' can't be 'never'"):
        services.check_labels(config_of(api={"labels": {"plait.rolling": "never"}}))


def test_services_follow_their_dependencies():
    config = config_of(a={"depends_on": {"b": {}}}, b={"depends_on": {"c": {}}}, c={}, d={})
    assert (services.in_order(config, "abc"), services.needs(config, "a")) == (["c", "b", "a"], {"b", "c"})


def test_a_cycle_is_refused_only_among_the_deployed_services():
    config = config_of(a={"depends_on": {"b": {}}}, b={"depends_on": {"a": {}}}, c={})
    assert services.in_order(config, "ac") == ["a", "c"]
    with pytest.raises(Invalid, match="a, b depend on each other"):
        services.in_order(config, "abc")


def test_a_restart_reaches_the_sidecars_that_would_lose_their_network():
    def follows(name):
        return {"depends_on": {name: {"restart": True}}}

    config = config_of(vpn={}, app=follows("vpn"), tap=follows("app"), web={"depends_on": {"vpn": {}}})
    assert services.restarted_with(config, {"vpn"}) == {"app", "tap"}


def test_more_replicas_stay_due_after_a_rollback():
    notes, one = Notes(replicas={"api": 1}), [container()]
    assert notes.count("api", 3, one) == 3
    notes = notes.ended(project(one, api={}), {})
    assert notes.count("api", 3, one) == 3
    notes = notes.ended(project(one * 3, api={}), {})
    assert notes.count("api", 3, one * 2) == 2


@pytest.mark.parametrize(
    ("in_files", "in_last_files", "running", "stopped", "count"),
    [
        (1, None, 3, 0, 3),
        (1, None, 1, 1, 1),
        (3, 3, 2, 0, 2),
        (3, 3, 2, 1, 3),
        (2, 3, 3, 0, 2),
        (2, 2, 0, 0, 2),
    ],
)
def test_a_scale_that_was_set_by_hand_lasts_until_the_files_change_it(
    in_files, in_last_files, running, stopped, count
):
    own = [container()] * running + [container("exited")] * stopped
    assert services.replicas(in_files, in_last_files, own) == count


@pytest.mark.parametrize(
    ("site", "worked", "id", "is_to_blame"),
    [
        ("", False, "ended well", True),
        ("", True, "old", True),
        ("", False, "new", True),
        ("", False, "old", False),
        ("a", True, "old", True),
        ("a", False, "new", False),
    ],
)
def test_a_release_is_not_rolled_back_for_what_was_down_before(site, worked, id, is_to_blame):
    findings = [Finding(container(id=id), FAILS, "", site)]
    before = [container("exited", id="old", ExitCode=1), container("exited", id="ended well")]
    assert services.is_to_blame(findings, [("api", site)] * worked, before) is is_to_blame


def test_only_a_replaced_service_without_data_is_rolled_back():
    old, new = container(), container(id="b", labels={"com.docker.compose.config-hash": "other"})
    assert [services.has_replaced(own, [old], ["a"]) for own in ([old], [new], [old, new], [])] == [
        False,
        *[True] * 3,
    ]
    assert services.obstacle_to_rollback(has_data=True, has_former=True, is_to_blame=True) == "it has data"
    assert services.obstacle_to_rollback(has_data=False, has_former=True, is_to_blame=True) == ""
    assert services.obstacle_to_rollback(has_data=False, has_former=False, is_to_blame=True)
    assert services.obstacle_to_rollback(has_data=False, has_former=True, is_to_blame=False)
    assert services.has_replaced([container("created", at=None, id="b")], [old], ["a"])


@pytest.mark.parametrize(("age_s", "is_kept"), [(60, True), (7200, False)])
def test_the_former_containers_of_an_interrupted_deployment_expire(tmp_path, age_s, is_kept):
    notes = Notes(former={"api": [Former({})]}, answered={("web", "a")}, written_at=time.time() - age_s)
    (file := tmp_path / "shop.json").write_bytes(msgspec.json.encode(notes))
    assert bool(Notes.read(file).former) is bool(Notes.read(file).answered) is is_kept


def test_a_mounted_file_has_changed_only_by_its_contents(tmp_path):
    (file := tmp_path / "app.conf").write_text("one")
    own = project([container(mounts=[file])], api=mounting(f"{file}:/absent:ro"))

    def changes(noted):
        return mounted_files.changes(own, own.own, noted, with_data=())

    assert changes({}) == {"a": [str(file)]}
    assert changes(mounted_files.runs(own, ["api"], {}, changes({}), with_data=())) == {"a": [str(file)]}
    noted = mounted_files.runs(own, ["api"], {}, {}, with_data=())
    file.write_text("one")
    assert changes(noted) == {}
    file.write_text("two")
    os.utime(file, (1, 1))
    assert changes(noted) == {"a": [str(file)]}


def test_a_file_that_is_edited_during_a_deployment_counts_in_the_next_one(tmp_path):
    (file := tmp_path / "app.conf").write_text("one")
    own = project([container(mounts=[file])], api=mounting(f"{file}:/absent:ro"))
    noted = mounted_files.runs(own, ["api"], {}, {}, with_data=())
    file.write_text("two")
    noted = mounted_files.runs(own, ["api"], noted, {}, with_data=())
    assert mounted_files.changes(own, own.own, noted, with_data=()) == {"a": [str(file)]}


def test_a_log_of_the_host_is_not_watched(monkeypatch):
    monkeypatch.setattr(Path, "is_file", lambda _: True)
    one = container(mounts=["/var/log/auth.log", "/etc/app.conf"])
    assert [m.source for m in mounted_files.watched(project([one], api={}), one)] == ["/etc/app.conf"]


def test_a_file_that_a_service_writes_and_a_folder_outside_the_project_are_not_watched(tmp_path):
    (file := tmp_path / "log").write_text("one")
    one = container(mounts=[file, tmp_path])
    assert [m.source for m in mounted_files.watched(project([one], api={}), one)] == [str(file)]
    assert not any(mounted_files.watched(project([one], api={}, writer=mounting(f"{tmp_path}:/logs")), one))


def test_notes_are_private_and_a_damaged_file_counts_as_none(tmp_path: Path):
    Notes(runs={"a": Run("now")}).write(file := tmp_path / "deployments/shop.json")
    assert (Notes.read(file).runs, file.stat().st_mode & 0o777) == ({"a": Run("now")}, 0o600)
    file.write_text("{")
    assert Notes.read(file) == Notes()


def test_the_label_for_no_data_is_not_offered_for_a_database():
    own = project(db={})
    assert offer(own, "db", ["/var/lib/postgresql/data"], before="copy it") == "copy it"
    assert offer(own, "db", ["/var/lib/mysql", "/logs"]).endswith("'plait.no-data: /logs'")


@pytest.mark.parametrize(("contents", "is_watched"), [(b"edited", True), (b"SQLite format 3\0", False)])
def test_a_text_file_counts_although_its_service_may_have_written_it(tmp_path, contents, is_watched):
    (file := tmp_path / "file").write_bytes(contents)
    one = container(mounts=[file])
    assert any(mounted_files.watched(project([one], api=mounting(f"{file}:/absent")), one)) is is_watched
