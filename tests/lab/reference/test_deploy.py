"""`plait docker deploy`, with an untidy project whose visitor counts the requests that fail."""

import re
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.lab.reference.releases import CHECK, SERVE, api, server, shell, write

slow = pytest.mark.slow
VISIT = "while :; do busybox timeout 5 wget -qO- http://{}/ || echo -n LOST; echo; busybox usleep 50000; done"
NGINX = "events {{}} http {{ upstream app {{ server api:80; }} server {{ location / {{ {} }} }} }}"
PROXY = NGINX.format("proxy_pass http://app;")


def nginx(**more):
    site = {"labels": {"plait.http": "www.example.com"}, "volumes": ["./nginx.conf:/etc/nginx/nginx.conf"]}
    return {"image": "nginx:stable", "restart": "always", "ports": ["8001:80"], **site, **more}


def migration(script, **more):
    return shell(script, labels={"plait.migration": "true"}, **more)


BASE = {
    "api": api(),
    "worker": server(container_name="worker", networks=["default", "back"]),
    "db": server(volumes=["rows:/data"]),
    "visitor": server(VISIT.format("api.plait.internal"), depends_on=["api"]),
}


def replace_file(folder, name, text):
    folder.write({"draft": text})
    (folder.path / "draft").replace(folder.path / name)


def runs(folder):
    """Return the start of each running container, by its name."""
    shown = (
        folder.engine.ask("GET", f"/containers/{id}/json") for id in folder.engine.docker("ps", "-q").split()
    )
    return {each["Name"][1:]: each["State"]["StartedAt"] for each in shown}


def visits(folder):
    """Return the answers that the visitor has got since its first one."""
    answers = folder.engine.docker("logs", "notes-visitor-1").split()
    return set(answers[answers.index("v1") :])


def get(folder):
    return folder.run("curl", "-sSm10", "--noproxy", "*", "http://127.0.0.1:8001/")


@pytest.fixture
def h1(folders):
    write(folders[0], BASE)
    folders[0].deploy()
    return folders[0]


def test_a_release_whose_worker_crashes_is_rolled_back_and_no_request_is_lost(h1):
    before = runs(h1)
    assert "warning" not in h1.deploy()
    assert runs(h1) == before
    worker = BASE["worker"] | server("echo no such queue; sleep 3; exit 1")
    write(h1, BASE | {"api": api("v2"), "worker": worker})
    output = h1.deploy(code=1)
    assert "rolling update of api\n" in output
    assert "stop and start worker, which has a container_name\n" in output
    assert "  no such queue\n" in output
    assert "container worker has exited with status 1, and keeps restarting" in output
    assert "service api is rolled back, and runs\n" in output
    assert (runs(h1).keys(), runs(h1)["notes-db-1"]) == (before.keys(), before["notes-db-1"])
    assert visits(h1) == {"v1", "v2"}
    assert h1.engine.docker("exec", "worker", "wget", "-qO-", "http://api/") == "v1"
    before = runs(h1)
    write(h1, BASE)
    h1.compose("up", "-d")
    assert runs(h1) == before


BAD = {
    "exit": ({"api": api("bad", "echo no key; exit 3")}, "has exited with status 3"),
    "unhealthy": ({"api": api("bad", "sleep 999") | {"stop_signal": "KILL"}}, "is unhealthy"),
    "no program": ({"worker": BASE["worker"] | {"command": ["absent"]}}, "absent"),
    "late crash": ({"worker": BASE["worker"] | server("sleep 4; exit 2", restart="no")}, "status 2"),
    "early end": ({"worker": BASE["worker"] | server("true")}, "status 0, and keeps restarting"),
    "quiet end": ({"worker": BASE["worker"] | server("true", restart="no")}, "has exited with status 0"),
    "migration": (
        {"api": api("bad"), "migrate": migration("echo no table; exit 1", profiles=["x"])},
        "no table",
    ),
    "job": (
        {
            "seed": shell("exit 4"),
            "worker": BASE["worker"]
            | {"hostname": "new", "depends_on": {"seed": {"condition": "service_completed_successfully"}}},
        },
        "notes-seed-1 has exited with status 4",
    ),
    "build": (
        {"worker": BASE["worker"] | {"image": "built", "build": "."}},
        "the step 'build worker' has failed",
    ),
    "closed port": ({"api": api("bad", PORT="81")}, "does not answer for api.example.com"),
    "500": ({"api": api("bad", STATUS="500")}, "answers 500 for api.example.com"),
}


@slow
def test_each_bad_release_fails_and_leaves_the_former_one_serving(h1):
    before = runs(h1)
    h1.write({"Dockerfile": "FROM lab\nRUN exit 1"})
    for kind, (services, reason) in BAD.items():
        write(h1, BASE | services)
        assert reason in h1.deploy("--remove-orphans", code=1, DOCKER_BUILDKIT="0"), kind
        assert runs(h1) | {"worker": ""} == before | {"worker": ""}, kind
        assert h1.engine.docker("exec", "worker", "busybox", "pidof", "sleep") == "1", kind
    write(h1, BASE)
    h1.deploy("--verify-only")
    assert visits(h1) == {"v1"}


ORDINARY = {
    "job": {"seed": shell("true"), "worker": BASE["worker"] | {"depends_on": ["seed"]}},
    "awaited migration": {
        "migrate": migration("ping -c1 db", depends_on=["db"]),
        "api": api("v2") | {"depends_on": {"migrate": {"condition": "service_completed_successfully"}}},
    },
    "401": {"site": api(STATUS="401") | {"labels": {"plait.http": "a.example.com"}}},
    "404": {"site": api(STATUS="404") | {"labels": {"plait.http": "a.example.com/b", "plait.rolling": "no"}}},
    "redirect": {"site": api(STATUS="302") | {"labels": {"plait.http": "a.example.com"}}},
    "late port": {"site": server(f"sleep 8; {SERVE}", labels={"plait.http": "a.example.com"})},
    "late database": {
        "db": BASE["db"] | server("sleep 8; httpd -f"),
        "worker": BASE["worker"] | server("wget -qO- http://db/ && exec sleep 999"),
    },
    "sidecar": {"sidecar": server(network_mode="service:worker"), "off": server(scale=0)},
    "replicas": {"api": api("v3") | {"deploy": {"replicas": 2}}},
    "build": {"api": api("v4") | {"image": "built", "build": "."}},
}


@slow
def test_each_ordinary_release_passes_and_leaves_nothing_to_do(h1):
    h1.write({"Dockerfile": "FROM lab\nLABEL a=b"})
    services = BASE
    for kind, changes in ORDINARY.items():
        write(h1, services := services | changes)
        before, output = runs(h1), h1.deploy(DOCKER_BUILDKIT="0")
        for name in {
            name.removeprefix("notes-").split("-")[0] for name, _ in before.items() - runs(h1).items()
        }:
            assert name in changes, kind
            assert re.search(f"^(rolling update of|stop and start) {name}", output, re.MULTILINE), kind
        assert "warning" not in output, kind
        assert "external: true" not in output, kind
    before = runs(h1)
    h1.deploy(DOCKER_BUILDKIT="0")
    assert runs(h1) == before
    h1.compose("up", "-d")
    jobs = {"notes-seed-1": "", "notes-migrate-1": ""}  # Each `up` runs them, and does not wait for them.
    assert runs(h1) | jobs == before | jobs
    assert visits(h1) == {"v1", "v2", "v3", "v4"}


@slow
def test_the_dependents_of_a_replaced_service_restart_only_if_they_demand_it(folders):
    h1, follows = folders[0], {"depends_on": {"db": {"condition": "service_healthy", "restart": True}}}
    db = server("sleep 2; echo $$V >/up; httpd -f -h /", volumes=["rows:/data"])
    db["healthcheck"] = CHECK | {"test": ["CMD", "cat", "/up"], "start_period": "60s"}
    reader = server("wget -qO- http://db/up || echo early; exec sleep 999", **follows)
    services = BASE | {"api": api() | follows, "worker": reader, "cron": reader}
    services["idle"] = server(depends_on=["db", "worker"])
    write(h1, services | {"db": db | {"environment": {"V": "one"}}})
    h1.deploy()
    before = runs(h1)
    write(h1, services | {"db": db | {"environment": {"V": "two"}}})
    lines = {
        "stop and start db, which has data",
        "rolling update of api, as its depends_on demands",
        "restart worker, which has no load balancer, as its depends_on demands",
        "restart cron, which has no load balancer, as its depends_on demands",
    }
    assert lines <= {*h1.deploy("--dry-run").splitlines()}
    assert runs(h1) == before
    assert lines <= {*h1.deploy().splitlines()}
    assert {name for name, _ in before.items() & runs(h1).items()} == {"notes-idle-1", "notes-visitor-1"}
    for name in ("notes-worker-1", "notes-cron-1"):
        assert h1.engine.docker("logs", name).split() == ["one", "two"]
    assert visits(h1) == {"v1"}


@slow
def test_nginx_follows_a_replaced_upstream_and_a_changed_file(folders):
    h1, secret = folders[0], {"secrets": {"key": {"file": "./key"}}}
    h1.write({"nginx.conf": PROXY, "key": "one"})
    services = {
        "api": api() | {"secrets": ["key"]},
        "web": nginx(depends_on=["api"]),
        "db": BASE["db"] | {"secrets": ["key"]},
    }
    write(h1, services, **secret)
    h1.deploy()
    h1.compose("up", "-d", "--scale=api=2")
    before = runs(h1)["notes-web-1"]
    write(h1, services | {"api": api("v2") | {"secrets": ["key"]}}, **secret)
    h1.deploy()
    assert (get(h1), runs(h1)["notes-web-1"]) == ("v2", before)
    assert len(before := runs(h1)) == 4

    files = {
        name: text for name, text in h1.files().items() if "plait" not in name and "override" not in name
    }
    shutil.rmtree(h1.path)
    h1.path.mkdir()
    h1.write(files)
    assert "warning" not in h1.deploy()
    assert runs(h1) == before

    h1.write({"key": "two"})
    replace_file(h1, "nginx.conf", NGINX.format("return 200 new;"))
    output = h1.deploy()
    assert "rolling update of api, for its changed key" in output
    assert "warning: service 'db' has data, so it is not restarted for its changed key" in output
    assert (get(h1), runs(h1)["notes-db-1"]) == ("new", before["notes-db-1"])
    assert "warning: service 'db'" in h1.deploy()


@slow
def test_a_first_deployment_starts_all_hosts_and_judges_them_afterwards(folders):
    h1, h2 = folders
    for folder in folders:
        folder.write({"nginx.conf": PROXY})
        write(folder, {"web": nginx(), "db": BASE["db"], "api": api() | {"depends_on": ["db"]}})
    h1.move("--no-start", "web", "db")
    h2.move("--no-start", "api")
    assert "has no container" in h1.deploy("--verify-only", code=1)
    h1.deploy("--no-verify")
    assert "warning: not judged: container notes-web-1" in h1.deploy()
    h2.deploy("--no-verify")
    for folder in folders:
        assert "warning" not in folder.deploy("--verify-only")
    assert get(h1) == "v1"


def behind_nginx(version="v1", **variables):
    """The load balancer has a name of its own, so nginx's upstream `api` is a container's address."""
    backend = api(version, **variables) | {"labels": {"plait.service": "backend:80"}}
    return {"web": nginx(depends_on=["api"]), "api": backend}


@slow
def test_a_site_on_another_host_is_guarded_from_a_bad_backend_and_follows_a_good_one(folders):
    h1, h2 = folders
    for folder in folders:
        folder.write({"nginx.conf": PROXY})
        write(folder, behind_nginx())
    assert "while no other host runs api" in h1.deploy("web")
    h2.deploy("api")
    h1.deploy()
    write(h2, behind_nginx("bad", STATUS="500"))
    assert "answers 500 for backend:80" in h2.deploy(code=1)
    assert get(h1) == "v1"
    write(h2, behind_nginx("v2"))
    before, output = runs(h1), h2.deploy()
    assert "stop and start api, which must keep its address, because the nginx of web on " in output
    assert ("warning" in output, get(h1), runs(h1)) == (False, "v2", before)


@slow
def test_a_backend_rolls_under_an_nginx_on_another_host_that_names_its_load_balancer(folders):
    h1, h2 = folders
    services = {"web": nginx(depends_on=["api"]), "visitor": server(VISIT.format("web"), depends_on=["web"])}
    for folder in folders:
        folder.write({"nginx.conf": PROXY})
        write(folder, services | {"api": api()})
    h2.deploy("api")
    h1.deploy("web", "visitor")
    write(h2, services | {"api": api("v2")})
    output = h2.deploy()
    assert ("rolling update of api\n" in output, "warning" in output) == (True, False)
    assert (get(h1), visits(h1)) == ("v2", {"v1", "v2"})


@slow
def test_a_release_that_breaks_a_site_is_rolled_back_after_an_interruption(folders):
    h1, unlabelled = folders[0], {"labels": {}}
    h1.write({"nginx.conf": PROXY})
    write(h1, behind_nginx() | {"api": api() | unlabelled})
    h1.deploy()
    write(h1, behind_nginx() | {"api": api("bad", STATUS="500") | unlabelled})
    with h1.start("plait", "docker", "deploy") as process:
        assert any(line.startswith("wait for") for line in process.stdout)
        process.send_signal(signal.SIGINT)
        assert "may be serving: run the command again" in process.stdout.read()
    output = h1.deploy(code=1)
    assert "the last lines of notes-api-1:\n  serving bad\n" in output
    assert ("service api is rolled back, and runs" in output, get(h1)) == (True, "v1")


@slow
def test_an_interrupted_deployment_is_finished_by_one_of_two_that_start_at_once(h1):
    gated = api("v2", f"until [ -e /go ]; do busybox usleep 100000; done; {SERVE}")
    gated["healthcheck"] = CHECK | {"start_period": "10m"}
    before = runs(h1).keys()
    write(h1, BASE | {"api": gated})
    for end in (signal.SIGINT, signal.SIGKILL):
        with h1.start("plait", "docker", "deploy") as process:
            assert any(line.startswith("wait for") for line in process.stdout)
            process.send_signal(end)
    (new,) = runs(h1).keys() - before
    h1.engine.docker("exec", new, "busybox", "touch", "/go")
    with ThreadPoolExecutor() as pool:
        outputs = "".join(pool.map(lambda _: h1.deploy(), range(2)))
    assert (outputs.count("rolling update"), outputs.count("wait for another deployment")) == (1, 1)
    assert (len(runs(h1)), visits(h1)) == (len(BASE), {"v1", "v2"})

    write(h1, BASE | {"api": gated, "worker": BASE["worker"] | server("exit 1")})
    with h1.start("plait", "docker", "deploy") as process:
        assert any(line.startswith("wait for") for line in process.stdout)
        process.kill()
    assert "service worker is rolled back, and runs" in h1.deploy(code=1)


@slow
def test_a_service_with_data_and_a_site_that_was_down_stay_new(h1):
    write(h1, BASE | {"db": BASE["db"] | server("exit 5", restart="no")})
    assert "service db stays new, because it has data, and does not run" in h1.deploy(code=1)
    write(h1, BASE | {"api": api(STATUS="500")})
    h1.deploy("--no-verify")
    write(h1, BASE | {"api": api("v2", STATUS="500")})
    assert "service api stays new, because what has failed did not work before" in h1.deploy(code=1)
    assert "serving v2" in h1.compose("logs", "api")


@slow
def test_a_rollback_restores_a_sidecar_a_fixed_address_and_a_config_without_a_file(folders):
    h1 = folders[0]

    def release(version, script):
        app = server(
            script, networks={"back": {"ipv4_address": "10.9.0.9"}}, configs=["motd"], hostname=version
        )
        top = {"networks": {"back": {"ipam": {"config": [{"subnet": "10.9.0.0/24"}]}}}}
        services = {"app": app, "sidecar": server(network_mode="service:app")}
        write(h1, services, configs={"motd": {"content": version}}, **top)

    release("v1", "httpd -f -h /")
    h1.deploy()
    release("v2", "sleep 2; exit 1")
    assert "service app is rolled back, and runs" in h1.deploy(code=1)
    assert h1.engine.docker("exec", "notes-sidecar-1", "wget", "-qO-", "http://10.9.0.9/motd") == "v1"
