"""Compose is the judge of `plait docker override`: with the file, a project differs only as it should."""

import io
import json
import os
import shlex
import subprocess
from pathlib import Path
from random import Random
from typing import Any

import pytest
from tests.support.compose import PROGRAM, needs_compose, use_compose
from tests.support.tiers import sized

from plait.docker.compose.override import plait_name

from .test_docker_override import ONE, SHOP

pytestmark = needs_compose

RESOLVER = "169.254.169.253"
SEEDS = range(int(os.environ.get("PLAIT_COMPOSE_PROJECTS", sized(20))))
NAMED = "name: ${A:-x}-${B-x}-${C:+x}-${D+x}-${E:-${A}}-$F-$$\n" + ONE
PROJECTS = {
    "anchors, drivers and external networks": {"compose.yaml": SHOP},
    "JSON": {
        "compose.yaml": json.dumps({"services": {"a.b": {"image": "lab", "dns": "192.0.2.1"}}}, indent="\t")
    },
    "the first of the usual names": {"compose.yml": ONE, "docker-compose.yaml": "name: other\n" + ONE},
    "the usual override file": {"docker-compose.yml": ONE, "compose.override.yaml": "name: Over.Ridden"},
    "an override file that the shell has just emptied": {"compose.yaml": ONE, "compose.override.yaml": ""},
    "the folder above": {"../compose.yaml": NAMED, "../.env": "A=above"},
    "variables": {
        "compose.yaml": NAMED,
        ".env": "# Comment\nexport A = 'a$B' # c\nB=\nC=\"\"\nD=\nF=${A}f #g\r\n",
    },
    "files and name by variables": {"a.yaml": ONE, ".env": "COMPOSE_FILE=a.yaml\nCOMPOSE_PROJECT_NAME=env"},
    "a network's own name": {
        "compose.yaml": ONE + "networks: {default: {name: '${COMPOSE_PROJECT_NAME}-net'}}"
    },
    "an external network of old": {"compose.yaml": ONE + "networks: {b: {external: {name: c}}}"},
    "an included file": {"compose.yaml": "include: [b.yaml]\n" + ONE, "b.yaml": SHOP},
    "several documents": {"compose.yaml": f"{ONE}---\nservices: {{a: {{dns: 192.0.2.1}}}}"},
    "a service of another file": {
        "compose.yaml": "services: {a: {extends: {file: more/b.yaml, service: b}, dns: 192.0.2.3}}",
        "more/b.yaml": "services: {b: {extends: {file: c.yaml, service: c}, dns: 192.0.2.2}}",
        "more/c.yaml": "services: {c: {image: lab, dns: 192.0.2.1}}",
    },
}


@pytest.fixture(autouse=True)
def _compose(monkeypatch) -> None:
    use_compose(monkeypatch)


def config(*options: str) -> dict[str, Any]:
    command = (PROGRAM, "--profile", "*", *options, "config", "--format", "json")
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return dict(json.loads(done.stdout))


def moved(project: dict[str, Any]) -> dict[str, Any]:
    """Return a project as it is to be on Plait."""
    networks = project["networks"]
    bridges = {
        key
        for key, each in networks.items()
        if each.get("driver", "bridge") == "bridge" and not each.get("external")
    }
    for network in (networks[key] for key in bridges):
        options = {**network.get("driver_opts", {}), "plait.network": plait_name(network["name"])}
        options.pop("com.docker.network.bridge.name", None)
        network.update(driver="plait", driver_opts=options, ipam={**network["ipam"], "driver": "plait"})
    for service in project["services"].values():
        if service.get("dns") and bridges & {*service.get("networks", ())}:
            service["dns"] = list(dict.fromkeys([RESOLVER, *service["dns"]]))
    return project


def judge(plait, folder: Path, monkeypatch, files: dict[str, str], *options: str) -> None:
    folder = folder / "_My.Shop" / "Web 2"
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    monkeypatch.chdir(folder)
    for name in [*"ABCDEF", "DNS"]:
        monkeypatch.delenv(name, raising=False)
    done = plait("docker", "override", *options)
    assert done.code == 0, done.err
    Path("compose.plait.yaml").write_text(done.out)
    printed = shlex.split(done.out.splitlines()[1].removeprefix("#"))[2:-2]
    assert config(*printed) == moved(config(*options))


@pytest.mark.parametrize("case", PROJECTS)
@pytest.mark.ci
def test_the_printed_command_runs_the_same_project_on_plait(plait, tmp_path, monkeypatch, case: str) -> None:
    judge(plait, tmp_path, monkeypatch, PROJECTS[case])


@pytest.mark.ci
def test_later_env_files_and_the_project_name_come_first(plait, tmp_path, monkeypatch) -> None:
    files = {"compose.yaml": NAMED, ".env": "F=no", "1.env": "A=1\nB=1", "2.env": "A=2$B"}
    judge(plait, tmp_path, monkeypatch, files, "--env-file", "1.env", "--env-file", "2.env")
    judge(plait, tmp_path, monkeypatch, files, "--project-name", "given")


@pytest.mark.parametrize(
    ("name", "value"), [("COMPOSE_ENV_FILES", "1.env"), ("COMPOSE_DISABLE_ENV_FILE", "1")]
)
@pytest.mark.ci
def test_the_variables_that_choose_the_env_file_count(plait, tmp_path, monkeypatch, name, value) -> None:
    monkeypatch.setenv(name, value)
    files = {"compose.yaml": ONE, "b.yaml": SHOP, ".env": "COMPOSE_PROJECT_NAME=unread"}
    judge(plait, tmp_path, monkeypatch, files | {"1.env": "COMPOSE_FILE=b.yaml\nCOMPOSE_PROJECT_NAME=prod"})


@pytest.mark.ci
def test_a_project_with_includes_is_moved_by_way_of_compose(plait, tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("compose.yaml").write_text("include: [shop.yaml]\n" + ONE)
    Path("shop.yaml").write_text(SHOP)
    whole = subprocess.check_output((PROGRAM, "--profile", "*", "config"))
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(whole)))
    Path("compose.plait.yaml").write_text(plait("docker", "override", "-f", "-").out)
    assert config("-f", "compose.yaml", "-f", "compose.plait.yaml") == moved(config())


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.ci
def test_a_random_project_of_three_files_is_moved(plait, tmp_path, monkeypatch, seed: int) -> None:
    files = random_project(Random(seed))
    judge(plait, tmp_path, monkeypatch, files, *(f"--file={name}" for name in files if name != ".env"))


def random_project(random: Random) -> dict[str, str]:
    networks = random.sample(["default", "back", "meet.jitsi", "on", "_x", "n" * 70], 3)
    services = ["a", "b-1", "no"]

    def some(fields: dict[str, list[str]], *, tags: bool) -> list[str]:
        chosen = {key: random.choice(values) for key, values in fields.items() if random.random() < 0.5}
        forms = ["{}", "{}", "!override {}", "!reset {}"] if tags else ["{}"]
        return [f"{key}: {random.choice(forms).format(value)}" for key, value in chosen.items()]

    def service(*, tags: bool) -> list[str]:
        joined = [f'"{each}"' for each in random.sample(networks, random.randint(1, 2))]
        server = f"192.0.2.{random.randint(1, 3)}"
        fields = {
            "dns": [server, f'["${{DNS:-192.0.2.9}}", {server}]', f"[{server}, {RESOLVER}]", "[]"],
            "networks": [f"[{', '.join(joined)}]", f"{{{', '.join(f'{each}: {{}}' for each in joined)}}}"],
        }
        return some(fields, tags=tags)

    def network(*, tags: bool) -> list[str]:
        fields = {
            "name": [f"own-{random.randrange(10**6)}", f'"${{A}}.{random.randrange(10**6)}"'],
            "driver": ["bridge", '"${B:-bridge}"', "macvlan"],
            "driver_opts": ["{com.docker.network.bridge.name: br0}", "{com.docker.network.driver.mtu: 1400}"],
            "ipam": ["{driver: default}", f"{{config: [{{subnet: 10.{random.randrange(256)}.0.0/24}}]}}"],
        }
        return some(fields, tags=tags)

    def section(entries: dict[str, list[str]]) -> str:
        return "".join(f'  "{key}": {{{", ".join(fields)}}}\n' for key, fields in entries.items())

    first = {key: ["<<: *usual", *service(tags=False)] for key in services}
    first |= {"host": ["<<: *usual", "network_mode: host"], "kept": ["image: lab", "networks: [kept]"]}
    first["child"] = ["extends: a", "profiles: [debug]", *service(tags=False)]
    declared = {"kept": [], **{key: network(tags=False) for key in networks}}
    files = {
        ".env": random.choice(["A=env\n", "A=env\nDNS=192.0.2.8\nB=macvlan\n"]),
        "0.yaml": "x-usual: &usual {image: lab, dns: [192.0.2.7]}\n"
        f"services:\n{section(first)}networks:\n{section(declared)}",
    }
    for name in ("1.yaml", "2.yaml"):
        files[name] = (
            random.choice(["", "", f"name: Of-{name}\n"])
            + f"services:\n{section({key: ['image: lab', *service(tags=True)] for key in services})}"
            + f"networks:\n{section({key: network(tags=True) for key in networks})}"
        )
    return files
