"""Files as people write them, and the line that each mistake gets."""

import json
from random import Random

import pytest
import yaml
from tests.unit.manifest.stores import apply, export, project, revision
from tests.unit.manifest.worlds import SEEDS, world

from plait.manifest.text.nodes import Misstated
from plait.model.checks import Invalid

WEB = "networks: {web: {subnets: 10.0.0.0/24}}\n"
BOMB = "x-0: &a0 [a, a]\n" + "".join(f"x-{n + 1}: &a{n + 1} [*a{n}, *a{n}]\n" for n in range(40))


async def test_scalars_mean_what_they_seem_to() -> None:
    file = """
        networks: {no: {subnets: [10.0.0.0/24], vni: 010, title: 2024-01-01, import-targets: 65000:10}}
        ports: {1e3: {network: no, mac: 12:34:56:00:00:01, enabled: no}}
        services: {on: {network: no, ports: [2222:22, 8080:80]}}
    """
    found = await export(await project(file))
    assert found["networks"]["no"] == {
        "title": "2024-01-01",
        "vni": 10,
        "import-targets": ["65000:10"],
        "subnets": ["10.0.0.0/24"],
    }
    assert found["ports"]["1e3"].items() >= {("mac", "12:34:56:00:00:01"), ("enabled", False)}
    assert found["services"]["on"]["ports"] == ["2222:22/tcp", "8080:80/tcp"]


async def test_fields_may_have_the_names_of_the_api() -> None:
    file = """
        networks: {web: {subnets: [{prefix: 10.0.0.0/24, lease_s: 600}]}}
        addresses: {office: [192.0.2.0/24]}
        groups: {g: {rules: [{name: a, remote_group: g, ports: 53/udp}, {name: b, address_group: office}]}}
    """
    found = await export(await project(file))
    first, second = found["groups"]["g"]["rules"]
    assert (first["group"], second["addresses"]) == ("g", "office")
    assert "lease" in found["networks"]["web"]["subnets"][0]


async def test_a_health_check_and_members_may_have_the_form_of_answers() -> None:
    file = """
        networks: {web: {subnets: [10.0.0.0/24]}}
        ports: {a: {network: web}, b: {network: web}}
        services: {s: {network: web, ports: [80], %s}}
        functions: {f: {members: [%s]}}
    """
    intent = await project(file % ("health: 'http:/up', health-port: 81, interval: 3, rise: 4", "'a:b'"))
    health = "health: {check: http, path: /up, port: 81, interval_s: 3.0, rise: 4}"
    assert not (await apply(intent, file % (health, "{ingress: a, egress: b}"), prune=True))["changes"]


@pytest.mark.parametrize(
    "file",
    [
        "networks:\r\n  web:\r\n    title:\t🙂\r\n    subnets:\r\n    - fd00::/64\r\n",
        "Networks: {web: {title: 🙂, subnet: {prefix: 'FD00:0::/64', ipv6_mode: Stateful, lease: 86400}}}",
        "x-usual: &usual {title: other, subnets: [fd00::/64]}\nnetworks: {web: {<<: *usual, title: 🙂}}",
        "---\n---\nports:\n---\nnetworks: {web: {title: 🙂, mtu: null, subnets: [fd00::/64]}}\n...\n",
        "\t"
        + json.dumps(
            {"$schema": "x", "networks": {"web": {"title": "🙂", "subnets": ["fd00::/64"]}}}, indent="\t"
        ),
    ],
)
async def test_another_spelling_is_no_difference(file: str) -> None:
    intent = await project("networks: {web: {title: 🙂, subnets: [fd00::/64]}}")
    assert (await apply(intent, file, prune=True))["changes"] == []


@pytest.mark.parametrize(
    ("file", "says"),
    [
        ("# nothing", "1: the file is empty"),
        ("networks:\n  a:\n    mtu:\xa01400\n    vni: 7", "3: the line has a no-break space"),
        ("```yaml\n" + WEB, "1: the line is a fence"),
        ('{\n\t// mine\n\t"ports": {}\n}', "2: the line is a comment"),
        ("- web", "1: this is a list"),
        ("networks:\n\tweb: {}", "2: the line is indented by a tab"),
        ("networks:\n  web: {\n", "2: did not find expected"),
        ("networks:\n  web:\n  web:", "3: 'web' is in line 2 already"),
        (WEB + "---\n" + WEB, "3: networks.web: network web is in net.yaml:1 already"),
        ("networks:\n  web: \x1b[2J", r"2: character '\x1b' is not text"),
        ('"\\e[2J": 1', r"1: \x1b[2J: there is no such field"),
        ("networks: !include other.yaml", "1: tag '!include' has no meaning"),
        ("networks: &a {web: *a}", "1: alias *a has no anchor"),
        (BOMB, "18: the files have more than 1,000,000 values"),
        ("[" * 100_000, "1: "),
        ("- " * 100_000, "1: values are nested more than 32 deep"),
        ("project: blue", "1: project: there is no such field: choose the project by --project"),
        (
            "networks:\n  web:\n    external: true",
            "3: networks.web.external: there is no such field: write 'phys",
        ),
        ("services: {s: {health: {path: /up}}}", "1: services.s.health: 'check' needs one value"),
        (
            "services: {s: {health: {check: tcp, rise: 1}, rise: 2}}",
            "1: services.s.health: 'rise' is given twice",
        ),
        ("functions: {f: {members: [{ingress: a}]}}", "1: functions.f.members[0]: 'egress' needs one value"),
        ("networks:\n  web:\n    mut: 1", "3: networks.web.mut: there is no such field: did you mean 'mtu'?"),
        ("networks:\n  web:\n    mtu: big", "3: networks.web.mtu: 'big' is not an integer"),
        ("networks:\n  web:\n    vni: 9\n    mtu: 9", "4: networks.web.mtu: MTU 9 is out of range"),
        (
            "networks:\n  web:\n    subnets:\n    - 10.0.0.1/24",
            "4: networks.web.subnets[0]: prefix '10.0.0.1/24'",
        ),
        ("groups:\n  a:\n    rules:\n    - cidr:", "4: groups.a.rules[0].cidr: the value is missing"),
        ("groups:\n  a:\n    rules:\n    -", "4: groups.a.rules[0]: the item is empty"),
        ("groups:\n  a:\n    rules:\n    - port: 80", "4: groups.a.rules[0].port: protocol any has no ports"),
        ('ports: {a: {network: web, device: "\\0"}}', "1: ports.a.device: device"),
        ("ports:\n  a: {}", "2: ports.a: 'network' is missing"),
        (WEB + "ports:\n  a:\n    network: wbe", "4: ports.a.network: there is no network 'wbe'"),
        (WEB + "ports:\n  a:\n    network: blue/web", "4: ports.a.network: name 'blue/web' is not a name"),
        (WEB + "ports:\n  a:\n    network: web\n    host: h9", "5: ports.a.host: host 'h9' is not known"),
        (
            WEB + "ports:\n  a: &a {network: web, address: 10.0.0.5}\n  b: *a",
            "3: ports.b.addresses: address 10.0.0.5",
        ),
        (WEB + "ports:\n  a: {network: web, parent: a, vlan: 1}", "3: ports.a.parent: it waits for port a"),
    ],
    ids=lambda value: value[:30],
)
async def test_a_mistake_is_named_by_file_line_and_field_and_nothing_changes(file: str, says: str) -> None:
    intent = await project()
    before = await revision(intent)
    with pytest.raises(Misstated) as refusal:
        await apply(intent, file)
    assert str(refusal.value).startswith(f"net.yaml:{says}")
    assert await revision(intent) == before


NONSENSE = (
    "",
    "null",
    "[]",
    "{}",
    "''",
    "-1",
    "0",
    "9" * 30,
    "a/b",
    "[[a]]",
    "{a: b}",
    '"\\0"',
    "²",
    "front",
    "::",
    "*a",
)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.ci
async def test_a_damaged_file_is_applied_whole_or_refused_in_one_line(seed: int) -> None:
    dice, lines = Random(seed), yaml.safe_dump(world(seed)).splitlines()
    intent = await project(world(seed))
    for index in dice.sample(range(len(lines)), 25):
        kept = lines[index].rpartition(" ")[0]
        file = "\n".join((*lines[:index], f"{kept} {dice.choice(NONSENSE)}", *lines[index + 1 :]))
        before, refusal = await revision(intent), None
        try:
            await apply(intent, file, force=True)
        except Invalid as error:
            refusal = str(error)
        if refusal is None:
            assert (await apply(intent, file))["changes"] == []
        else:
            assert refusal.isprintable()
            assert await revision(intent) == before
