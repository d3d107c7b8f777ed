"""The files of `plait docker move`, with Compose as their judge. tests/lab/reference moves containers."""

import os
from pathlib import Path
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.support.tiers import sized

from plait.compose.client import Compose, find_compose
from plait.compose.folder import ProjectFolder, Texts, find_folder
from plait.compose.obstacles import split_volumes
from plait.compose.override import override_of
from plait.lab.engine import COMPOSE
from plait.model.checks import Invalid

from .test_docker_override import ONE

PROGRAM = os.environ.get("PLAIT_COMPOSE", str(COMPOSE))
pytestmark = pytest.mark.skipif(not COMPOSE.exists(), reason=f"{COMPOSE} is missing: make setup")


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)


def write(files: dict[str, str]) -> None:
    for name, text in files.items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(text)


def move(folder: ProjectFolder, here: list[str]) -> Compose:
    """Write the files, and return the plain command that the user types afterwards."""
    compose = Compose((PROGRAM,), folder.path)
    project = compose.with_options(*folder.options()).config().as_project()
    folder.write(folder.moved(project.name, override_of(project, here).lines, here))
    return compose


NAMED = "name: ${A}\n" + ONE


@pytest.mark.parametrize(
    ("files", "named", "env_files"),
    [
        ({"compose.yaml": ONE, "compose.override.yaml": "name: right"}, [], []),
        ({"a $b.yaml": ONE, "c.yaml": "name: right"}, ["a $b.yaml", "c.yaml"], []),
        ({"sub/a.yaml": NAMED, "sub/.env": "A=right"}, ["sub/a.yaml"], []),
        ({"sub/a.yaml": NAMED, ".env": "A=right\nCOMPOSE_FILE=sub/a.yaml\nCOMPOSE_PATH_SEPARATOR=,"}, [], []),
        ({"compose.yaml": NAMED, "live.env": "A=right\n", ".env": "A=wrong"}, [], ["live.env"]),
    ],
)
def test_compose_finds_the_moved_project_without_naming_files(files, named, env_files) -> None:
    write(files)
    folder = find_folder([*map(Path, named)], [*map(Path, env_files)], None, {})
    config = move(folder, ["a"]).with_options(*(f"--env-file={each}" for each in env_files)).config()
    assert config.networks["default"].driver_opts == {"plait.network": "right_default"}
    folder.write(folder.read().without_plait())
    assert {str(each): each.read_text() for each in Path().rglob("*") if each.is_file()} == files


@pytest.mark.parametrize("seed", range(sized(30)))
def test_a_host_runs_only_its_own_services_of_a_random_project(seed: int) -> None:
    random, names = Random(seed), ["db", "a.b", "no", "web-1"]
    needs = {name: random.sample(names[:at], random.randint(0, at)) for at, name in enumerate(names)}
    lines = []
    for name, others in needs.items():
        written = random.choice([others, {each: {"condition": "service_healthy"} for each in others}])
        more = random.choice([{}, {"scale": 2}, {"deploy": {"replicas": 2}}, {"dns": "192.0.2.1"}])
        lines.append(f"  {name!r}: { ({'image': 'lab', 'depends_on': written} | more) }\n")
    write({"compose.yaml": "services:\n" + "".join(lines)})
    here = random.sample(names, random.randint(1, 3))
    compose = move(find_folder([], [], None, {}), here)
    assert sorted(compose.run("config", "--services").split()) == sorted(here)
    services = compose.config().services
    for name in here:
        assert set(services[name].depends_on) == set(needs[name]) & set(here)
        assert services[name].dns[0] == "169.254.169.253"


def test_any_env_file_is_restored_exactly() -> None:
    write({"compose.yaml": ONE})
    folder = find_folder([], [], None, {})

    @given(st.text("A=# \r\n\ufeffé"))
    def check(text: str) -> None:
        Path(".env").write_bytes(text.encode())
        assert folder.moved("shop", [], []).without_plait() == Texts("", text)

    check()


def test_an_env_file_keeps_its_mode_and_later_lines() -> None:
    write({"compose.yaml": ONE, ".env": "A=1"})
    (file := Path(".env")).chmod(0o600)
    folder = find_folder([], [], None, {})
    folder.write(folder.moved("shop", [], []))
    file.write_text(file.read_text() + "B=2\n")
    folder.write(folder.read().without_plait())
    assert (file.read_text(), file.stat().st_mode & 0o777) == ("A=1\nB=2\n", 0o600)


def test_a_volume_that_two_hosts_would_use_is_named() -> None:
    services = "{a: {image: lab, volumes: ['up:/a', './c:/c:ro']}, "
    services += "b: {image: lab, volumes: ['up:/b:ro', './c:/c:ro']}}"
    write({"compose.yaml": f"services: {services}\nvolumes: {{up: }}"})
    config = Compose((PROGRAM,), Path()).config()
    assert list(split_volumes(config, ["a"])) == ["'a' and 'b' no longer share up: each host has its own"]


def test_a_host_without_compose_is_told_the_version(monkeypatch) -> None:
    monkeypatch.setenv("PATH", "")
    with pytest.raises(Invalid, match=r"has no Compose: install Compose 2\.24\.4"):
        find_compose(Path())


def test_the_user_s_own_files_and_variables_are_not_overridden(refused, monkeypatch) -> None:
    monkeypatch.setenv("PATH", "")
    write({"compose.yaml": ONE, "compose.plait.yaml": "# Mine", "sub/file": ""})
    refused("docker", "move", says="was not written by 'plait docker move'")
    monkeypatch.chdir("sub")
    refused("docker", "move", says="run this there")
    monkeypatch.setenv("COMPOSE_FILE", "compose.yaml")
    refused("docker", "move", says="COMPOSE_FILE would override .env")
