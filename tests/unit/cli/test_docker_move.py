"""The files of `plait docker move`, with Compose as their judge. tests/lab/reference moves containers."""

import os
import subprocess
from pathlib import Path
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.support.compose import PROGRAM, needs_compose, use_compose
from tests.support.tiers import sized

from plait.docker.compose.client import Compose, Config, Network, Service, find_compose
from plait.docker.compose.folder import ProjectFolder, Texts, find_folder
from plait.docker.compose.obstacles import check_labels, check_split, split_addresses
from plait.docker.compose.override import host_lines
from plait.model.checks import Invalid

TWO = "services: {a: {image: lab}, b: {image: lab}}\n"
pytestmark = needs_compose


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    for name in [name for name in os.environ if name.startswith("COMPOSE_")]:
        monkeypatch.delenv(name)


def plain() -> Compose:
    return Compose((PROGRAM,), Path())


def write(files: dict[str, str]) -> None:
    for name, text in files.items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(text)


def move(folder: ProjectFolder, here: list[str]) -> Compose:
    """Write the files, and return the plain command that the user types afterwards."""
    compose = Compose((PROGRAM,), folder.path)
    project = compose.with_options(*folder.options()).config()
    folder.write(folder.state().moved(project.name, host_lines(project, here), here))
    return compose


NAMED = "name: ${A}\n" + TWO


@pytest.mark.parametrize(
    ("files", "named", "env_files"),
    [
        ({"compose.yaml": TWO, "compose.override.yaml": "name: right"}, [], []),
        ({"a $b.yaml": TWO, "c.yaml": "name: right"}, ["a $b.yaml", "c.yaml"], []),
        ({"sub/a.yaml": NAMED, "sub/.env": "A=right"}, ["sub/a.yaml"], []),
        ({"sub/a.yaml": NAMED, ".env": "A=right\nCOMPOSE_FILE=sub/a.yaml\nCOMPOSE_PATH_SEPARATOR=,"}, [], []),
        ({"compose.yaml": NAMED, "live.env": "A=right\n", ".env": "A=wrong"}, [], ["live.env"]),
    ],
)
@pytest.mark.ci
def test_compose_finds_the_moved_project_without_naming_files(files, named, env_files) -> None:
    write(files)
    folder = find_folder(plain(), [*map(Path, named)], [*map(Path, env_files)])
    compose = move(folder, ["a"]).with_options(*(f"--env-file={each}" for each in env_files))
    assert (compose.config().name, compose.run("config", "--services")) == ("right", "a\n")
    folder.write(folder.unmoved())
    assert {str(each): each.read_text() for each in Path().rglob("*") if each.is_file()} == files


UNTIDY = {
    "compose.yaml": "services: {a: {image: 'lab:${A:-none}'}, b: {image: lab}}",
    "prod.yaml": "{services: {a: {volumes: ['rows:/data']}}, volumes: {rows: }}",
    "prod.env": "COMPOSE_FILE=compose.yaml:prod.yaml\nA=prod",
    "late.env": "COMPOSE_PROJECT_NAME=late",
    "sub/a.yaml": "include: [../compose.yaml]",
    "sub/.env": "COMPOSE_PROJECT_NAME=below\nA=below",
}


@pytest.mark.parametrize(
    ("variables", "more"),
    [
        ({"COMPOSE_ENV_FILES": "prod.env"}, {".env": "A=unread"}),
        ({"COMPOSE_ENV_FILES": "prod.env,late.env", "COMPOSE_DISABLE_ENV_FILE": "1"}, {}),
        ({"COMPOSE_DISABLE_ENV_FILE": "true"}, {".env": "COMPOSE_FILE=sub/a.yaml\nCOMPOSE_PROJECT_NAME=no"}),
        ({"COMPOSE_DISABLE_ENV_FILE": "1"}, {"compose.override.yml": "name: right", ".env": "A=unread"}),
        ({"COMPOSE_DISABLE_ENV_FILE": "0"}, {".env": "COMPOSE_FILE=compose.yaml:prod.yaml"}),
        ({}, {".env": "COMPOSE_ENV_FILES=prod.env"}),
        ({}, {".env": "COMPOSE_FILE=sub/a.yaml"}),
        ({"STAGE": "prod"}, {".env": "COMPOSE_FILE=compose.yaml:${STAGE}.yaml"}),
        ({}, {"compose.yml": "name: no", "docker-compose.override.yml": "name: right"}),
    ],
)
@pytest.mark.ci
def test_a_move_has_the_project_that_plain_compose_has(variables, more, monkeypatch) -> None:
    write(UNTIDY | more)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    before, folder = plain().config(), find_folder(plain())
    assert plain().with_options(*folder.options()).config() == before
    move(folder, ["a"])
    options = folder.state().start_command(folder.read()).split()[2:-2]
    after = plain().with_options(*options).active_config()
    assert (after.name, after.services) == (before.name, {"a": before.services["a"]})


@pytest.mark.ci
def test_two_env_files_are_refused_if_naming_them_changes_a_value() -> None:
    write({"sub/a.yaml": UNTIDY["compose.yaml"], "sub/.env": "B=1", ".env": "COMPOSE_FILE=sub/a.yaml\nA=$B"})
    with pytest.raises(Invalid, match=r"sub/\.env and \.env depend on each other"):
        find_folder(plain())


@pytest.mark.parametrize("seed", range(sized(30)))
@pytest.mark.ci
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
    compose = move(find_folder(plain()), here)
    assert sorted(compose.run("config", "--services").split()) == sorted(here)
    services = compose.config().services
    for name in here:
        assert set(services[name].depends_on) == set(needs[name]) & set(here)


@pytest.mark.ci
def test_any_env_file_is_restored_exactly() -> None:
    write({"compose.yaml": TWO})
    folder = find_folder(plain(), name="shop")

    @given(st.lists(st.sampled_from("A=# \r\n\ufeffé\udcfc")).map("".join))
    def check(text: str) -> None:
        Path(".env").write_bytes(text.encode(errors="surrogateescape"))
        assert folder.state().moved("shop", [], []).without_plait() == Texts("", text)

    check()


@pytest.mark.ci
def test_an_env_file_keeps_its_mode_and_later_lines() -> None:
    write({"compose.yaml": TWO, ".env": "A=1"})
    (file := Path(".env")).chmod(0o600)
    folder = find_folder(plain(), name="shop")
    folder.write(folder.state().moved("shop", [], []))
    file.write_text(file.read_text() + "B=2\n")
    folder.write(folder.read().without_plait())
    assert (file.read_text(), file.stat().st_mode & 0o777) == ("A=1\nB=2\n", 0o600)


def services_in(folder: str, *options: str) -> list[str]:
    return sorted(Compose((PROGRAM, *options), Path(folder)).run("config", "--services").split())


@pytest.mark.parametrize("env", [b"# M\xfcller\nA=1", None], ids=["Latin-1", "a folder"])
@pytest.mark.ci
def test_a_plain_project_keeps_its_env_file_and_is_found_from_other_folders(env) -> None:
    write({"compose.yaml": TWO, "sub/file": ""})
    Path(".env").write_bytes(env) if env else Path(".env").mkdir()
    move(find_folder(plain()), ["a"])
    assert services_in("/", f"--project-directory={Path.cwd()}") == services_in("sub") == ["a"]
    assert not env or Path(".env").read_bytes() == env


@pytest.mark.ci
def test_the_link_gives_way_to_the_user_s_own_override_file() -> None:
    write({"compose.yaml": TWO})
    move(find_folder(plain()), ["a"])
    write({"compose.override.yaml": "services: {c: {image: lab}}"})
    assert "c" in services_in(".")
    move(find_folder(plain()), ["a", "c"])
    assert (services_in("."), list(Path().glob("docker-compose.*"))) == (["a", "c"], [])


@pytest.mark.parametrize("env_files", [[], [Path("../.env")]])
@pytest.mark.parametrize("own", [{}, {"shop/compose.override.yaml": TWO}])
@pytest.mark.ci
def test_an_env_file_of_several_projects_is_not_written(env_files, own, monkeypatch) -> None:
    write({"shop/compose.yaml": TWO, ".env": "A=1", **own})
    monkeypatch.chdir("shop")
    Path(".env").symlink_to("../.env")
    move(folder := find_folder(plain(), [], env_files, "prod"), ["a"])
    assert Path("../.env").read_text() == "A=1"
    options = folder.state().start_command(folder.read()).split()[2:-2]
    assert (services_in(".", *options), "--project-name=prod" in options) == (["a"], True)


@pytest.mark.ci
def test_the_lines_suit_make_and_a_shell_and_are_found_without_their_mark(monkeypatch) -> None:
    makefile = f"include .env\nexport\nall:\n\t@{PROGRAM} config --services"
    write({"compose.yaml": TWO, "compose.override.yaml": TWO, "Makefile": makefile})
    move(find_folder(plain()), ["a"])
    assert subprocess.check_output(["make", "-s", "--no-print-directory"], text=True) == "a\n"
    for reader in ("export $(cat .env | xargs)", "set -a; . ./.env"):
        assert subprocess.check_output(["sh", "-ec", f"{reader}; {PROGRAM} config --services"]) == b"a\n"
    assert find_folder(plain()).has_list
    line = Path(".env").read_text().strip()
    write({".env": line})
    with monkeypatch.context() as exported:
        exported.setenv(*line.split("="))
        folder = find_folder(plain())
    folder.write(folder.unmoved())
    assert services_in(".") == ["a", "b"]


def config_of(services: str):
    write({"compose.yaml": f"name: shop\nservices: {{{services}}}"})
    return Compose((PROGRAM,), Path()).config()


@pytest.mark.ci
def test_a_profile_that_compose_can_not_load_hides_no_other() -> None:
    services = (
        "a: {image: lab}, b: {image: lab, profiles: [x], env_file: absent}, c: {image: lab, profiles: [y]}"
    )
    assert config_of(services).services.keys() >= {"a", "c"}


def test_a_split_names_the_services_that_need_one_host() -> None:
    config = config_of(
        "a: {build: {context: ., additional_contexts: {base: 'service:b'}}, network_mode: host},"
        "b: {build: ., networks: {default: {ipv4_address: 10.9.0.9}}}"
    )
    with pytest.raises(Invalid, match="needs 'b' on its own host, by its additional_contexts"):
        check_split(config, ["a"])
    assert [len([*split_addresses(config, here)]) for here in (["b"], ["a", "b"])] == [1, 0]


@pytest.mark.ci
def test_the_labels_of_sites_are_checked_as_the_agent_does() -> None:
    def check(labels: str, more: str = "") -> list[str]:
        config = config_of(f"a: {{image: lab, labels: {{plait.http: {labels}}}, {more}}}")
        return check_labels(config, ["shop_default"], images={}, missing_groups={})

    login = f"a.example.com, plait.http.users: 'ana:$$2a$$14$${'a' * 53}'"
    assert check(login) == []
    assert "has no effect" in check("'http://a.example.com'")[0]
    for wrong in (
        [login.replace("14$$", "14$")],
        ["a..example, plait.service: 'a:80'"],
        ["a.example.com, plait.http.allow: 192.168.1.10/24"],
        ["a.example.com", "expose: [3000, 9000]"],
    ):
        with pytest.raises(Invalid, match="service 'a': "):
            check(*wrong)


@pytest.mark.parametrize(("interface", "count"), [("lan0", 0), ("lan1", 1), ("uplink", 1)])
def test_an_interface_name_that_docker_may_change_is_named(interface, count) -> None:
    service = Service(networks={"lan": {"interface_name": interface}})
    config = Config("shop", {"a": service}, {"lan": Network("shop_lan")})
    warnings = check_labels(config, ["shop_lan"], images={}, missing_groups={})
    assert [interface in warning for warning in warnings] == [True] * count
    assert check_labels(config, ["shop_lan"], images={}, missing_groups={}, docker_version=(29, 8)) == []


def test_a_host_without_compose_is_told_the_version(monkeypatch) -> None:
    monkeypatch.setenv("PATH", "")
    with pytest.raises(Invalid, match=r"has no Compose: install Compose 2\.24\.4"):
        find_compose(Path())


@pytest.mark.ci
def test_the_user_s_own_files_and_variables_are_not_overridden(refused, monkeypatch) -> None:
    use_compose(monkeypatch)
    write({"compose.yaml": TWO, "compose.plait.yaml": "# Mine", "sub/file": ""})
    refused("docker", "move", says="was not written by 'plait docker move'")
    monkeypatch.chdir("sub")
    refused("docker", "move", says="run this there")
    monkeypatch.setenv("COMPOSE_FILE", "compose.yaml")
    refused("docker", "move", says="COMPOSE_FILE would override .env")
