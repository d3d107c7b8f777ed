"""The parts around the planners: the choice of the Docker, the dry run, Compose's options, and the link."""

import asyncio
import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from plait.docker.adoption import adopting
from plait.docker.adoption.plan import Plan as NetworkPlan
from plait.docker.adoption.records import HostState
from plait.docker.compose import planner, reading, steps
from plait.docker.compose.executor import Executor
from plait.docker.compose.folder import LINK, ProjectFolder, is_override
from plait.docker.compose.handover import Handover
from plait.docker.compose.moving import Mover
from plait.docker.compose.request import Request
from plait.intent import Intent
from plait.model.checks import Invalid
from plait.model.compose.applications import Machine
from plait.net.http.http_server import HttpResponse
from plait.net.http.unix_http import serving
from plait.store.memory import MemoryStore

# Docker's client with its Compose. It reaches the daemon whose bridge has the id BRIDGE, or none.
DOCKER = r"""#!/bin/sh
printf '%s\n' "$WARNINGS" >&2
echo "$*" >>calls
case "$*" in
*dial-stdio)
    [ "$BRIDGE" ] || exit 1
    while read -r line && [ ${#line} -gt 1 ]; do :; done
    printf 'HTTP/1.1 200 OK\r\n\r\n[{"Id": "%s", "Name": "bridge"}]' "$BRIDGE" ;;
*version*) echo 2.40.0 ;;
*name=ledger*json) echo '{"name": "ledger"}' ;;
*profile=*json) printf '{"name": "shop", "services": {%s}}' "$ACTIVE$INACTIVE" ;;
*json) printf '{"name": "shop", "services": {%s}}' "$ACTIVE" ;;
*compose.plait.yaml\ config) [ -z "$STALE" ] ;;
*hash*) echo web 1 ;;
*up*) echo "$DOCKER_HOST$DOCKER_CONTEXT $*" >called ;;
esac
"""


@pytest.fixture
async def read(tmp_path, monkeypatch):
    """Reads a project on a host whose agent's Docker has the bridge `ours`."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))
    for variable in ("DOCKER_HOST", "DOCKER_CONTEXT", "BRIDGE"):
        monkeypatch.delenv(variable, raising=False)
    Path("docker").write_text(DOCKER)
    Path("docker").chmod(0o755)
    Path("compose.yaml").write_text("services: {}")

    async def dockerd(target, _):
        if target == "/version":
            return HttpResponse(200, b'{"ApiVersion": "1.41"}')
        if target == "/v1.41/info":
            return HttpResponse(200, b'{"ServerVersion": "29.10.2"}')
        listed = [{"Id": "ours", "Name": "bridge"}] if target == "/v1.41/networks" else []
        return HttpResponse(200, json.dumps(listed).encode(), "application/json")

    async def host_state(_):
        return HostState("h1", "docker.sock", {}, moved={})

    monkeypatch.setattr(reading, "host_state", host_state)
    caller = SimpleNamespace(agent_socket="", wait=asyncio.run, warn=print)
    caller.in_file = lambda name, _: ({"dns_zone": "lan.example"}.get(name), "")

    def folder(name):
        own = (file for file in (tmp_path / "compose.yaml", tmp_path / LINK) if file.exists())
        files = tuple(file for file in own if not is_override(file))
        return ProjectFolder(tmp_path, files, (), name, ":", False, False, bool(name))

    async with serving(Path("docker.sock"), dockerd):
        yield lambda name=None: asyncio.to_thread(reading.read_project, folder(name), caller, Request())


@pytest.mark.parametrize(
    ("variables", "says"),
    [
        ({"DOCKER_HOST": "unix://h2.sock", "BRIDGE": "theirs"}, "DOCKER_HOST=unix://h2.sock"),
        ({"DOCKER_CONTEXT": "silent"}, "DOCKER_CONTEXT=silent"),
        ({"BRIDGE": "theirs"}, "current context"),
    ],
)
async def test_a_docker_that_is_not_the_agent_s_is_refused(read, monkeypatch, variables, says):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    with pytest.raises(Invalid, match=f"{says} does not lead to the Docker of this host's agent"):
        await read()


@pytest.mark.parametrize(
    ("step", "options"),
    [
        (steps.Start(["db"], {}, deploys=True, with_dependencies=True), "--detach"),
        (steps.Start(["db"], {}, deploys=False, with_dependencies=False), "--detach --no-recreate --no-deps"),
        (steps.Recreate(["db"], {"db": 2}), "--no-start --no-deps --force-recreate --scale=db=2"),
    ],
)
async def test_compose_gets_the_agent_s_socket_and_the_override_file(read, monkeypatch, step, options):
    monkeypatch.setenv("DOCKER_CONTEXT", "alias")
    monkeypatch.setenv("BRIDGE", "ours")
    Executor(*await read()).take(step)
    called = Path("called").read_text()
    assert called.startswith("unix://docker.sock compose ")
    assert called.endswith(f"/compose.plait.yaml up {options} db\n")


async def test_a_text_that_was_written_through_the_link_becomes_the_user_s_override_file(read):
    async def write_files():
        project, clients = await read()
        planned = list(
            steps.write(project, steps.WriteFiles(project.files.moved("shop", ["x-a: 1"], ["db"])))
        )
        for step in planned:
            Executor(project, clients).take(step)
        return planned

    await write_files()
    assert (Path(LINK).is_symlink(), await write_files()) == (True, [])
    Path(LINK).write_text("# Mine")
    await write_files()
    assert (Path(LINK).is_symlink(), Path(LINK).read_text(), await write_files()) == (False, "# Mine", [])
    assert Path(".env").read_text() == f" COMPOSE_FILE=compose.yaml:{LINK}:compose.plait.yaml\n"


async def test_a_text_that_was_appended_through_the_link_is_saved_before_the_file_is_written(read):
    project, _ = await read()
    texts = project.files.moved("shop", ["x-a: 1"], ["db"])
    assert not texts.with_first_starts("h1", ["db"]).backup_name
    project.files.folder.write(texts)
    Path(LINK).write_text(edited := f"{texts.override}x-mine: 2\n")
    Path(LINK).chmod(0o600)
    project, clients = await read()
    for step in steps.write(project, steps.WriteFiles(texts)):
        Executor(project, clients).take(step)
    assert [(copy.read_text(), copy.stat().st_mode & 0o777) for copy in Path().glob("*.bak")] == [
        (edited, 0o600)
    ]
    assert Path(LINK).read_text() == texts.override


async def test_a_dry_run_prints_the_steps_of_a_run_and_takes_none(read):
    project, _ = await read()
    project.files.folder.write(project.files.moved("shop", [], []))
    project, clients = await read()
    clients.caller.run = lambda work: asyncio.run(work(Intent(MemoryStore())))
    for is_dry in (True, False):
        printed = []
        await asyncio.to_thread(Mover(project, clients, printed.append, is_dry).move_back, Request())
        assert printed == ["reset compose.plait.yaml", "remove compose.plait.yaml"]
        assert Path("compose.plait.yaml").exists() == is_dry


async def test_a_renamed_folder_is_refused_with_the_command_that_keeps_its_project(read):
    project, _ = await read()
    project.files.folder.write(project.files.moved("ledger", [], []))
    with pytest.raises(Invalid, match="run 'plait docker move --project-name ledger'"):
        await read()
    assert (await read("ledger"))[0].config.name == "ledger"


async def test_each_warning_of_compose_is_shown_once(read, monkeypatch, capsys):
    lines = (
        r'time="2027-01-02" level=warning msg="The \"KEY\" variable is not set.\nSo."',
        "WARN[0000] `version` is obsolete  ",
        'time="2027-01-02" level=warning msg="a network with name a exists but was not created by compose."',
        " Container shop-db-1  Started",
    )
    monkeypatch.setenv("WARNINGS", "\n".join(lines))
    await read()
    assert capsys.readouterr().out.splitlines() == [
        'Compose: The "KEY" variable is not set. So.',
        "Compose: `version` is obsolete",
    ]


async def test_a_handover_takes_the_path_by_which_a_confined_host_may_write(read, monkeypatch):
    project, clients = await read()
    through_manager = Intent(MemoryStore())
    await through_manager.applications.place("shop", "db", ["h1"])
    monkeypatch.setattr("plait.cluster.confinement.forwarding.for_member", lambda *_: through_manager.store)
    clients.caller.run, clients.caller.store_url = lambda work: asyncio.run(work(Intent(MemoryStore()))), ""
    handover = Handover("db", Machine("h1", "a"), "h2", (), False, (), True)
    await asyncio.to_thread(Executor(project, clients).take, steps.TakeData(handover))
    assert (await through_manager.applications.get("shop")).hosts_with_data == {"h1"}


async def test_the_facts_have_the_configured_dns_zone(read):
    assert (await read())[0].dns_zone == "lan.example"


async def test_the_facts_have_the_versions_of_compose_and_docker(read):
    project, _ = await read()
    assert (project.compose_version, project.docker_version) == ((2, 40, 0), (29, 10))


@pytest.mark.parametrize(("inactive", "calls"), [("", 1), (', "debug": {"profiles": ["tools"]}', 2)])
async def test_compose_is_asked_for_the_active_services_only_with_profiles(
    read, monkeypatch, inactive, calls
):
    monkeypatch.setenv("ACTIVE", '"web": {}')
    monkeypatch.setenv("INACTIVE", inactive)
    monkeypatch.setattr(reading.DockerEngine, "image", lambda *_: asyncio.sleep(0))
    project, _ = await read()
    assert (project.active, Path("calls").read_text().count("config --format=json")) == ({"web"}, calls)


@pytest.mark.parametrize(
    ("state", "is_checked"),
    [("unchanged", False), ("missing", True), ("outdated", True), ("edited", True), ("refused", True)],
)
async def test_compose_checks_the_planned_override_file_unless_it_has_just_read_that_text(
    read, monkeypatch, state, is_checked
):
    project, _ = await read()
    planned = project.files.moved("shop", ["x-a: 1"], []).override
    present = {"outdated": project.files.moved("shop", [], []).override, "edited": f"{planned}x-mine: 2\n"}
    if state != "missing":
        Path("compose.plait.yaml").write_text(present.get(state, planned))
    monkeypatch.setenv("STALE", "yes" if state == "refused" else "")
    monkeypatch.setattr(adopting, "plan_project", lambda *_, **__: asyncio.sleep(0, NetworkPlan()))
    monkeypatch.setattr(planner, "plan_move", lambda *_, **__: steps.Plan(steps=[], override=planned))
    project, clients = await read()
    clients.caller.run = lambda work: asyncio.run(work(Intent(MemoryStore())))
    await asyncio.to_thread(Mover(project, clients, print, is_dry=True).move, Request(), renumber=False)
    assert ("config --quiet" in Path("calls").read_text()) == is_checked
