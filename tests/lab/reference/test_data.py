"""Untidy projects: PostgreSQL in `./data`, a folder of logs, a job, and one built image for two services."""

import os
import re
import shutil
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from tests.lab.reference.folders import SERVER, paste

from plait.lab.host import plait_command
from plait.lab.waiting import wait_until

TICKETS = """\
x-app: &app
  image: tickets-app:1
  command: [httpd, -f]
  stop_signal: SIGKILL
  restart: always
  volumes: [./logs:/logs]
  environment: {VERSION: "${VERSION}"}
  depends_on: {migrate: {condition: service_completed_successfully}}
services:
  app: {<<: *app, build: ./app, labels: {plait.no-data: /logs}}
  worker: *app
  migrate:
    image: postgres:15
    environment: {PGPASSWORD: example}
    command: [psql, -h, db, -U, shop, -c, "CREATE TABLE IF NOT EXISTS tickets (id serial)"]
    labels: {plait.no-data: /var/lib/postgresql/data}
    depends_on: {db: {condition: service_healthy}}
  db:
    image: postgres:15
    restart: always
    environment: {POSTGRES_USER: shop, POSTGRES_PASSWORD: example}
    volumes: [./data:/var/lib/postgresql/data]
    healthcheck: {test: [CMD, pg_isready, -h, 127.0.0.1, -U, shop], interval: 1s, retries: 120}
"""
TIED = f"""\
x-app: &app {{image: "$IMAGE", command: [httpd, -f], stop_signal: SIGKILL}}
services:
  app: {{<<: *app, build: ., depends_on: [db], networks: [default, "$NAME"], volumes: ["$NAME:/files"]}}
  tied:
    <<: *app
    command: [sleep, "999"]
    container_name: notes-tied
    network_mode: service:app
    pid: service:app
    volumes_from: [app]
  db: {{{SERVER}}}
networks: {{old: , new: }}
volumes: {{old: , new: }}
"""
ORPHAN = ("project=notes", "service=gone", "oneoff=False", "config-hash=a", "container-number=1")


@pytest.fixture
def tmp_path():
    """CI keeps its files below /dev, where no folder counts as data."""
    with TemporaryDirectory(dir="/var/tmp") as folder:
        yield Path(folder)


def copy(source, target, name=""):
    source.run("sh", "-ec", f"rm -rf {target.path}/data; cp -a {name or '.'} {target.path}")


def sql(folder, statement):
    return folder.compose("exec", "-T", "db", "psql", "-U", "shop", "-Atc", statement).strip()


def notices(folder):
    return folder.run(plait_command(), "status")


@pytest.mark.slow
def test_with_its_logs_declared_only_the_move_of_the_database_is_refused_once(servers, folders, monkeypatch):
    monkeypatch.setenv("DOCKER_BUILDKIT", "0")
    h1, h2 = folders
    for name in ("app", "data", "logs"):
        (h1.path / name).mkdir()
    shutil.chown(h1.path / "data", "nobody")
    h1.write(
        {"compose.yaml": TICKETS, ".env": "VERSION=1", "app/Dockerfile": "FROM lab\nENV A=1\n", "logs/a": "1"}
    )
    h1.compose("up", "-d")
    sql(h1, "INSERT INTO tickets DEFAULT VALUES")
    copy(h1, h2)
    h1.write({"logs/a": "2"})

    assert "get the images of app, worker" in paste(h2, h1.move("db", "migrate"))
    assert set(h2.running()) == {"app", "worker"}
    assert "warning" not in h1.move("--add", "app")
    for folder in folders:
        folder.write({".env": "VERSION=2"})
        folder.move()
    servers.wait_until_well()
    assert "each have their own" not in notices(h1)

    sql(h1, "INSERT INTO tickets DEFAULT VALUES")
    before, job = (h1.running(), h2.running()), h1.engine.docker("inspect", "-f{{.State}}", "notes-migrate-1")
    refusal = h2.move("--add", "db", code=1)
    assert ("would get a separate copy" in refusal, h1.running(), h2.running()) == (True, *before)
    for folder in folders:
        folder.write({".env": "VERSION=3"})
    printed = paste(h1, refusal)
    copy(h1, h2, "data")
    paste(h2, printed)
    h2.compose("up", "--wait", "--no-deps", "db")
    assert sql(h2, "SELECT count(*) FROM tickets") == "2"
    assert (h1.running(), h2.running() | before[1]) == ({"app": before[0]["app"]}, h2.running())
    assert job == h1.engine.docker("inspect", "-f{{.State}}", "notes-migrate-1")
    servers.wait_until_well()

    printed = h2.move("--remove", "db", "app", "worker")
    copy(h2, h1, "data")
    paste(h1, printed)
    h1.move()
    assert (sql(h1, "SELECT count(*) FROM tickets"), set(h1.running())) == ("2", {"app", "db", "worker"})
    servers.wait_until_well()


def test_a_replica_that_writes_is_a_problem_until_it_is_accepted_and_one_command_ends_the_application(
    servers, folders
):
    h1, h2 = folders
    web = f"web: {{{SERVER}, volumes: ['./files:/files', 'kept:/kept'], labels: {{plait.no-data: kept}}}}"
    for folder in folders:
        (folder.path / "files").mkdir()
        folder.write({"compose.yaml": f"{{services: {{{web}}}, volumes: {{kept: }}}}", "files/a": "a"})
        folder.move("web")
    servers.wait_until_well()
    h2.compose("exec", "-T", "web", "sh", "-c", "echo b >/files/a")
    (status,) = wait_until(servers.problems, "the copies are reported", timeout_s=60, every_s=1)
    assert "each have their own './files'" in status
    before, (arguments, host) = (
        h1.running(),
        re.search(r"'plait docker move ([^']*)' on (h\d)", status).groups(),
    )
    folders[int(host[1]) - 1].move(*arguments.split())
    assert ("each have their own" in notices(h1), h1.running()) == (False, before)

    shutil.rmtree(h2.path)
    os.mkdir(h2.path)
    assert "warning" not in h2.run(plait_command(), "application", "end", "notes")
    for folder in folders:
        assert (
            folder.engine.docker("ps", "-aq") + folder.engine.docker("network", "ls", "-qf=name=notes") == ""
        )
        assert "notes_kept" in folder.engine.docker("volume", "ls", "-q")
    wait_until(
        lambda: not servers.lab.frontend.run(lambda intent: intent.networks.list()), "no network is left"
    )
    wait_until(lambda: not (h1.drivers() or h2.drivers()), "the reservation of the subnets has gone, too")
    assert servers.plait("application", "list", "-q").strip() == ""
    servers.wait_until_well()
    h1.move()
    assert set(h1.running()) == {"web"}


def test_no_move_starts_a_service_on_another_home_a_cut_copy_or_a_checkouts_file(folders):
    h1, h2 = folders
    db = f"db: {{{SERVER}, volumes: ['~/rows:/data', './db.json:/db.json']}}"
    homes = [{"HOME": str(folder.path / "admin")} for folder in folders]
    for folder in folders:
        folder.write({"compose.yaml": f"services: {{{db}}}", "db.json": "{}"})
    h1.move(**homes[0])
    h1.compose("exec", "-T", "db", "sh", "-c", "seq 1000 >/data/rows; echo '{1}' >/db.json", **homes[0])
    before = h1.running()
    refusal = h1.move(code=1, HOME=str(h1.path / "root"))
    assert ("admin/rows, but the files now give it" in refusal, h1.running()) == (True, before)
    printed = h1.move("--remove", "db", **homes[0])
    (h2.path / "admin/rows").mkdir(parents=True)
    (h2.path / "admin/rows/rows").write_text("1\n")
    refusal = h2.move("--add", "db", code=1, **homes[1])
    assert (refusal.count("has other files or dates"), "'./db.json:/db.json'" in printed) == (2, True)
    h1.run("cp", "-a", "admin", "db.json", str(h2.path))
    assert "take over the data of db" in h2.move("--add", "db", **homes[1])


def test_a_namesake_stays_apart_with_its_volume_by_the_printed_option(servers, folders):
    h1, h2 = folders
    files = (
        f"{{services: {{app: {{{SERVER}}}, db: {{{SERVER}, volumes: ['rows:/data']}}}}, volumes: {{rows: }}}}"
    )
    for folder in folders:
        # These hosts have moved `notes` in other tests, and still guard it.
        folder.write({"compose.yaml": files, ".env": "COMPOSE_PROJECT_NAME=wiki"})
        folder.compose("up", "-d")
        folder.compose("exec", "-T", "db", "sh", "-c", f"echo {folder.engine.host.name} >/data/note")
    h1.move()
    before, (option,) = h2.running(), re.findall("'(driver_opts: .*?)'", h2.move(code=1))
    h2.write({"compose.override.yaml": f"networks: {{default: {{{option}}}}}"})
    for folder in (h2, h2, h1):
        assert not re.search("separate from|join network|both answer", folder.move())
    for folder in folders:
        notes = {folder.compose("exec", "-T", "app", "wget", "-qO-", "http://db/data/note") for _ in range(4)}
        assert {note.split()[-1] for note in notes} == {folder.engine.host.name}
    assert (h2.running(), h2.drivers()) == (before, {"plait"})
    servers.wait_until_well()
    h2.move("--undo")


def test_a_volume_of_a_file_that_an_env_file_names_is_mounted_and_stays_guarded_after_an_end(
    servers, folders
):
    h1, h2 = folders
    prod = {"COMPOSE_ENV_FILES": "prod.env"}
    for folder in folders:
        folder.write(
            {
                "compose.yaml": f"services: {{db: {{{SERVER}}}}}",
                "prod.yaml": "{services: {db: {volumes: ['rows:/data']}}, volumes: {rows: }}",
                "prod.env": "COMPOSE_FILE=compose.yaml:prod.yaml",
            }
        )
    h1.move(**prod)
    assert h1.engine.docker("inspect", "-f{{range .Mounts}}{{.Name}}{{end}}", "notes-db-1") == "notes_rows"
    h1.compose("exec", "-T", "db", "sh", "-c", "echo old >/data/row", **prod)
    h1.move("--remove", "db", **prod)
    h2.move("db", "--accept-data=db", **prod)
    h2.compose("exec", "-T", "db", "sh", "-c", "echo newer >/data/row", **prod)
    wait_until(lambda: "notes-db-1" in servers.plait("ps", "--host=h2"), "h2 has reported its container")
    assert "warning" not in h1.run(plait_command(), "application", "end", "notes")
    assert "the data of service 'db' is on h2" in h1.move("db", code=1, **prod)
    assert not h1.running()
    h2.move("db", **prod)
    assert h2.compose("exec", "-T", "db", "cat", "/data/row", **prod) == "newer\n"


@pytest.mark.slow
def test_one_command_ends_a_preview_whose_containers_and_folder_are_gone(servers, folders):
    h1, web = folders[0], f"web: {{{SERVER}, volumes: ['kept:/kept']}}"
    h1.write({"compose.yaml": f"{{services: {{{web}}}, volumes: {{kept: }}}}"})
    h1.move()
    h1.compose("down", "--volumes")
    shutil.rmtree(h1.path)
    os.mkdir(h1.path)
    assert servers.lab.frontend.run(lambda intent: intent.subnets.list())
    assert "warning" not in h1.run(plait_command(), "application", "end", "notes")
    wait_until(
        lambda: not servers.lab.frontend.run(lambda intent: intent.subnets.list()), "no subnet is left"
    )
    wait_until(lambda: not h1.drivers(), "Docker has no network of it")
    assert servers.plait("application", "list", "-q").strip() == ""
    servers.wait_until_well()


@pytest.mark.slow
def test_getting_an_image_changes_no_container_network_or_volume(folders, monkeypatch):
    monkeypatch.setenv("DOCKER_BUILDKIT", "0")
    h1, docker = folders[0], folders[0].engine.docker
    h1.write({"compose.yaml": TIED, "Dockerfile": "FROM lab", ".env": "IMAGE=lab\nNAME=old"})
    h1.compose("up", "-d", "--scale=db=2")
    docker("rm", "-f", "notes-tied")
    labels = (f"--label=com.docker.compose.{label}" for label in ORPHAN)
    orphan = docker("run", "-d", *labels, "--name=notes-gone-1", "lab", "httpd", "-f")
    monkeypatch.setenv("COMPOSE_REMOVE_ORPHANS", "1")

    def state():
        listings = ("ps",), ("ps", "-a"), ("network", "ls"), ("volume", "ls")
        return [set(docker(*listing, "-q").split()) for listing in listings]

    before = state()
    h1.write({".env": "IMAGE=notes:2\nNAME=new", "Dockerfile": "FROM lab\nCOPY absent /"})
    assert "Compose can't get the images of app, tied" in h1.move(code=1)
    assert state() == before
    h1.write({"Dockerfile": "FROM lab\nENV A=2"})
    assert "get the images of app, tied" in h1.move()  # A first move keeps all containers but the orphan.
    assert docker("images", "-q", "notes:2")
    assert before[0] - state()[0] == {orphan[:12]}
    assert set(h1.running()) == {"app", "db", "tied"}
