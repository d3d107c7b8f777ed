"""Jobs, hooks with their own volumes and providers, on two hosts with a Compose that has them."""

import json
import re
import subprocess

import pytest
from tests.lab.reference.folders import SERVER, paste
from tests.support.compose import PROGRAM

from plait.docker.compose.client import SCHEDULES
from plait.lab.errors import CommandError
from plait.lab.host import plait_command
from plait.lab.waiting import wait_until

PROVIDER = """#!/bin/sh
case " $* " in *" up "*) echo up >>provided; echo '{"type": "setenv", "message": "URL=sql://managed"}' ;; esac
"""
JOBS = f"""\
services:
  db: {{{SERVER}, volumes: ["rows:/data"], networks: [default, tools]}}
  web: {{{SERVER}, depends_on: [db], networks: [default, tools]}}
jobs:
  migrate: {{image: lab, command: [ping, -c1, -W5, db], depends_on: [db], triggers: {{manual: true}}}}
  dump: {{image: lab, command: [cat, /data/row], volumes: ["rows:/data:ro"], triggers: {{manual: true}}}}
  probe: {{image: lab, command: [ping, -c1, -W2, web], networks: [tools], triggers: {{manual: true}}}}
  closed:
    {{image: lab, command: [ping, -c1, -W2, web], labels: [plait.groups=silent], triggers: {{manual: true}}}}
networks: {{tools: {{}}}}
volumes: {{rows: {{}}}}
"""
SCHEDULED = f"""\
services:
  web: {{{SERVER}}}
jobs:
  report:
    image: lab
    command: [sh, -c, "echo ran >>/out/log; exit ${{STATUS:-0}}"]
    volumes: [./out:/out]
    triggers: {{schedule: ["0 3 1 1 *"]}}
"""


@pytest.fixture(scope="module", autouse=True)
def has_jobs():
    version = subprocess.run([PROGRAM, "version", "--short"], capture_output=True, text=True).stdout
    if tuple(map(int, re.findall(r"\d+", version))) < SCHEDULES:
        pytest.skip(f"this checkout has Compose {version.strip()}, which lacks scheduled jobs")


@pytest.fixture
def schedulers(servers, folders):
    """The `folders`, on hosts whose Docker runs jobs by itself."""
    engines = servers.engines.values()
    if tuple(map(int, folders[0].engine.ask("GET", "/version")["ApiVersion"].split("."))) < (1, 57):
        pytest.skip("this checkout has a Docker without the jobs extension")

    def restart(*options: str) -> None:
        for engine in engines:
            engine.kill_dockerd()
            engine.start_dockerd(*options)

    restart("--extension-enable=org.mobyproject.jobs.v0")
    yield folders
    for folder in folders:
        folder.run("docker", "compose", "--project-name=notes", "down")
    restart()


@pytest.fixture
def silent(servers):
    servers.plait("group", "create", "silent", "--egress", "deny")
    yield
    servers.plait("group", "delete", "silent")


def remove_failed_runs(folder) -> None:
    """Docker keeps them, and they are a problem."""
    folder.engine.docker("container", "prune", "--force", "--filter=label=com.docker.job.id")


def is_registered(folder) -> bool:
    """Compose calls a job running if Docker has it already."""
    (empty := folder.path.parent / "empty.yaml").write_text(
        json.dumps({"jobs": {"other": {"image": "lab", "triggers": {"schedule": ["0 0 1 1 *"]}}}})
    )
    found = folder.compose("--dry-run", "--project-name=notes", f"--file={empty}", "create")
    return "orphan jobs (report)" in found


@pytest.mark.usefixtures("silent")
@pytest.mark.parametrize("fixture", ["folders", "schedulers"])
def test_a_job_reaches_other_hosts_and_runs_only_beside_its_data(servers, request, fixture):
    h1, h2 = request.getfixturevalue(fixture)
    for folder in (h1, h2):
        folder.write({"compose.yaml": JOBS})
    h1.compose("up", "-d")
    h1.compose("exec", "-T", "db", "sh", "-c", "echo paid >/data/row")
    assert "jobs are not started" not in h1.move("--remove", "web")
    h2.move("web")
    h2.compose("up", "-d")
    for folder in (h1, h2):
        folder.compose("run", "--rm", "-T", "migrate")
    assert "1 packets received" in h1.compose("run", "--rm", "-T", "probe")
    assert re.search("0 packets received|bad address", h2.compose("run", "--rm", "-T", "closed", code=1))
    assert "paid" in h1.compose("run", "--rm", "-T", "dump")
    assert "cannot be run manually" in h2.compose("run", "--rm", "-T", "dump", code=1)
    assert "'dump' shares notes_rows with 'db'" in h2.move("--add", "dump", code=1)
    remove_failed_runs(h2)
    servers.wait_until_well()


def test_a_schedule_is_registered_only_on_the_host_of_its_job(servers, schedulers):
    h1, h2 = schedulers
    for folder in schedulers:
        folder.write({"compose.yaml": SCHEDULED})
    h1.compose("up", "-d")
    h1.move()
    h1.compose("up", "-d")
    h1.compose("run", "-T", "report")
    h2.move("web")
    h2.compose("up", "-d")
    assert [*map(is_registered, schedulers)] == [True, False]

    # Without Plait's file, Docker registers the job, and the driver refuses its runs.
    h2.compose("-f", "compose.yaml", "create")
    assert "belongs to h1, not to h2" in h2.compose("-f", "compose.yaml", "run", "-T", "report", code=1)
    assert not (h2.path / "out/log").exists()
    assert "job-notes.report" in h2.engine.docker("ps", "--all")
    assert "unschedule report" in h2.move(COMPOSE_IGNORE_ORPHANS="true")
    assert not is_registered(h2)
    assert "job-notes.report" not in h2.engine.docker("ps", "--all")
    assert "unschedule" not in h2.move()

    left = h1.move("--remove", "report", "--only")
    assert "'./out:/out' is empty here" in paste(h2, left, code=1)
    h2.run("cp", "-a", str(h1.path / "out"), ".")
    paste(h2, left)
    h2.compose("run", "-T", "report")
    assert [*map(is_registered, schedulers)] == [False, True]
    assert (h2.path / "out/log").read_text() == "ran\n" * 2

    h2.write({".env": "STATUS=3"})
    h2.move()
    h2.compose("run", "-T", "report", code=3)
    remove_failed_runs(h2)
    servers.wait_until_well()

    h1.move("--undo")
    h2.move("--undo")
    h2.compose("up", "-d")
    assert [*map(is_registered, schedulers)] == [False, True]


def test_a_first_move_names_a_job_and_a_later_one_ends_the_schedule_of_its_former_name(schedulers):
    h1, _ = schedulers
    text = SCHEDULED.replace("services:", f"services:\n  db: {{{SERVER}}}")
    h1.write({"compose.yaml": text})
    h1.compose("up", "-d")
    h1.move("db", "report")
    assert is_registered(h1)
    h1.write({"compose.yaml": text.replace("report:", "summary:")})
    done = h1.move("--add", "summary")
    assert "unschedule report" in done
    assert "\nschedule summary" in done
    assert "unschedule" not in h1.move()


def test_an_application_s_end_removes_its_schedules(servers, schedulers):
    h1, _ = schedulers
    h1.write({"compose.yaml": SCHEDULED})
    h1.move()
    assert is_registered(h1)
    assert "warning" not in h1.run(plait_command(), "application", "end", "notes")
    assert (h1.running(), is_registered(h1)) == ({}, False)


def test_a_schedule_keeps_its_volume_when_a_move_deploys_only_another_service(schedulers):
    h1, _ = schedulers
    text = f"""\
services:
  db: {{{SERVER}, volumes: ["rows:/data"]}}
  web: {{{SERVER}}}
jobs:
  dump:
    image: lab
    command: [cat, /data/row]
    volumes: ["rows:/data:ro"]
    triggers: {{schedule: ["0 3 1 1 *"]}}
volumes: {{rows: {{}}}}
"""
    h1.write({"compose.yaml": text})
    h1.move()
    h1.compose("exec", "-T", "db", "sh", "-c", "echo paid >/data/row")
    started = h1.running()
    h1.write({"compose.yaml": text.replace("web: {", "web: {hostname: new, ")})
    assert "start web" in h1.move("--add", "web", "--only")
    h1.compose("run", "-T", "dump")  # It fails without the file.
    assert h1.running()["db"] == started["db"]


def test_a_schedule_keeps_a_secret_that_only_one_service_has(schedulers):
    h1, _ = schedulers
    text = f"""\
services:
  app: {{{SERVER}}}
  db: {{{SERVER}, secrets: [key]}}
jobs:
  dump:
    image: lab
    command: [cat, /run/secrets/key]
    secrets: [key]
    triggers: {{schedule: ["0 3 1 1 *"]}}
secrets: {{key: {{file: ./key}}}}
"""
    h1.write({"compose.yaml": text, "key": "hush"})
    h1.move()
    h1.compose("run", "-T", "dump")
    h1.compose("up", "-d")  # It refuses a job that has changed.


def test_a_move_refuses_a_schedule_that_docker_can_t_keep_before_it_changes_anything(folders):
    h1, _ = folders
    h1.write({"compose.yaml": SCHEDULED})
    assert "or place these jobs on another host" in h1.move(code=1)
    assert (h1.placement(), h1.drivers()) == ({}, set())
    assert "--add report" in h1.move("web")


def test_a_service_moves_only_with_the_volume_of_its_hook(servers, folders):
    h1, h2 = folders
    hook = '{command: [sh, -c, "echo ran >>/data/log"], volumes: ["./seed:/data"]}'
    for folder in folders:
        text = (
            f'services: {{web: {{{SERVER}}}, db: {{{SERVER}, volumes: ["rows:/data"], pre_start: [{hook}]}}}}'
        )
        folder.write({"compose.yaml": f"{text}\nvolumes: {{rows: {{}}}}"})

    def recorded() -> list[str]:
        application = servers.lab.frontend.run(lambda intent: intent.applications.get("notes"))
        return [path for copy in application.data_copies if not copy.is_outdated for path in copy.paths]

    h1.move()
    wait_until(lambda: recorded() == ["/data", "pre_start/data"], "the record has both mounts")
    left = h1.move("--remove", "db")
    assert "'./seed:pre_start/data' is empty here" in paste(h2, left, code=1)
    h2.run("cp", "-a", str(h1.path / "seed"), ".")
    paste(h2, left)
    assert (h2.path / "seed/log").read_text() == "ran\n" * 2
    servers.wait_until_well()
    assert recorded() == ["/data", "pre_start/data"]


def test_a_provider_is_no_problem_and_its_dependents_keep_their_variables(servers, folders):
    h1, h2 = folders
    for folder in folders:
        text = f"""\
services:
  database: {{provider: {{type: {folder.path}/managed-db}}}}
  app: {{{SERVER}, depends_on: [database], environment: [VERSION]}}
"""
        folder.write({"compose.yaml": text, "managed-db": PROVIDER})
        (folder.path / "managed-db").chmod(0o755)

    def url(folder) -> str:
        return folder.engine.docker("exec", "notes-app-1", "sh", "-c", "echo $DATABASE_URL$VERSION")

    h1.move()
    assert (url(h1), (h1.path / "provided").read_text()) == ("sql://managed", "up\n")
    servers.wait_until_well()
    assert "from the provider 'database' only on its own host" in h2.move("--add", "app", code=1)
    with pytest.raises(CommandError):
        url(h2)
    assert "also runs on h1" in h2.move("--add", "app", "database")
    h2.move("--add", "app", "--only", VERSION="2")
    assert url(h2) == "sql://managed2"
    servers.wait_until_well()
