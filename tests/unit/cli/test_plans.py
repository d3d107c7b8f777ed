"""Plans that can be trusted: `apply` and `diff` name what they delete, open and keep, and refuse slips."""

import io
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
from msgspec.structs import replace
from tests.unit.cli.conftest import Answer, Cli

from plait.cli.session import Session
from plait.manifest import applying
from plait.model.codec import decode, encode
from plait.model.entities import Port
from plait.store.api import Put, StoreUnavailable
from plait.store.keys import PORTS, docked

Refused = Callable[..., None]
WEB = "networks: {web: {subnets: [10.0.0.0/24]}}\n"
SHOP = """
networks:
  web: {subnets: [10.0.0.0/24]}
  out: {physical: office, subnets: [192.0.2.0/24]}
routers:
  edge: {interfaces: [web], gateway: out}
groups:
  db: {egress: deny, rules: [{name: sql, protocol: tcp, port: 5432}]}
ports:
  a: {network: web, groups: [db]}
published:
  - {number: 80, port: a, network: out}
"""


@pytest.fixture(autouse=True)
def _in_own_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def file(text: str, name: str = "net.yaml") -> str:
    Path(name).parent.mkdir(exist_ok=True)
    Path(name).write_text(text)
    return name


def apply(plait: Cli, text: str, *options: str) -> list[str]:
    return plait.ok("apply", "-f", file(text), *options).out.splitlines()


def rules(plait: Cli, group: str = "g") -> set[str]:
    rows = plait.ok("rule", "list", group, "-o", "json").json
    return {f"{each['protocol']} {each['ports']}" for each in rows if each["name"] != "members"}


# -- nothing is deleted or opened by a slip


@pytest.mark.parametrize(
    ("text", "option", "says"),
    [
        ("networks:\ngroups:\nports:\n", "--prune", "net.yaml:1: networks: nothing is described here"),
        ("x-usual: {mtu: 1400}\n", "--prune", "net.yaml:1: nothing is described here, which would delete"),
        ("groups:\n  db:\n    rules:\n", "--prune-lists", "delete rule sql of db: write [] for none"),
        ("groups:\n  db:\n", "--prune", "groups.db: nothing is described here, which would delete rule sql"),
        ("routers:\n  edge:\n    gateway:\n", "--prune-lists", "gateway of edge: write null for none"),
    ],
)
def test_a_blank_is_refused_where_it_would_delete(
    plait: Cli, refused: Refused, text: str, option: str, says: str
) -> None:
    apply(plait, f"x-plait-additive: true\n{SHOP}")
    refused("apply", "-f", file(text), option, says=says)
    assert not plait.ok("apply", "-f", file(text), "-o", "json").json["changes"]


def test_a_blank_object_is_refused_where_it_would_be_reset(plait: Cli, refused: Refused) -> None:
    apply(plait, "groups: {g: {egress: deny}}")
    refused("apply", "--prune", "-f", file("groups:\n  g:\n"), says="would reset group g: write {} for none")
    assert "    opens: no longer denies outgoing packets that no rule matches" in apply(
        plait, "groups: {g: {}}", "--prune"
    )


@pytest.mark.parametrize(
    ("items", "says"),
    [
        ("- name: sql\n    - {protocol: tcp, port: 5432}", "or else remove the dash"),
        ("- {name: out, direction: egress}\n    - {port: 443/tcp}", "or else remove the dash"),
        ("- {}", "for every protocol and everybody, or lack its port or peer: write 'protocol: any'"),
        ("- {name: admins}", "or else add 'port', 'group' or 'cidr'"),
        ("- {protocol: udp, port: [53, '60000:61000']}", "a range of 1,001 ports or a mapping"),
        ("- {port: 80:8080/tcp}", "write 80-8080 for the range, or 8080 for the port that 80"),
        ("- {protocol: tcp, port: 8080:80}", "may be a range of 8,001 ports or a mapping"),
        ("- {protocol: tcp, port: []}", "port: the list is empty"),
        ("- {protocol: tcp, cidr: []}", "cidr: the list is empty"),
        ("- {protocol: tcp, port: 80,443}", "write a list like [80, 443]"),
        ("- {protocol: tcp, port: 53/udp}", "port 53/udp is not of protocol tcp"),
        ("- {protocol: [tcp, udp], port: 53/udp}", "protocol tcp has none of the ports"),
        ("- {protocol: tcp, port: 22, cidr: ::/0}", 'write "::/0" in quotes'),
        ("- {protocol: tcp, port: {{ port }}}", "placeholder of a template"),
        ("- protocol: tcp\n      port: {{ port }}", "net.yaml:5: the line has a placeholder of a template"),
        (
            "- {protocol: tcp}\n<<<<<<< HEAD\n    - {protocol: udp}\n=======",
            "net.yaml:5: the line marks a conflict",
        ),
    ],
)
def test_an_ambiguous_rule_is_refused(refused: Refused, items: str, says: str) -> None:
    refused("apply", "-f", file(f"groups:\n  g:\n    rules:\n    {items}\n"), says=says)


def test_a_colon_in_a_chain_gets_a_warning_that_strict_makes_an_error(plait: Cli, refused: Refused) -> None:
    name = file(
        f"{WEB}groups: {{a: {{}}, b: {{}}}}\nports: {{in: {{network: web}}, out: {{network: web}}}}\n"
        "functions: {f: {members: ['in:out']}}\n"
        "chains: {c: {from: a, to: b, through: f, ports: ['60000:61000/udp']}}"
    )
    says = "a range of 1,001 ports: write 60000-61000"
    for command in (["validate"], ["apply", "--dry-run"], ["apply"]):
        refused(*command, "-f", name, "--strict", says=says)
        answer = plait(*command, "-f", name, "-o", "json")
        (warning,) = answer.json["warnings"]
        assert (answer.code, answer.err, says in warning) == (0, f"warning: {warning}\n", True)


def test_a_direction_or_an_action_makes_a_rule_for_everything_deliberate(plait: Cli) -> None:
    apply(plait, "groups: {g: {rules: [{action: allow}, {name: out, direction: egress}]}}", "--strict")


def test_strict_refuses_the_warnings_of_the_plan_too(refused: Refused) -> None:
    name = file("groups: {g: {rules: [{port: 22/tcp}, {action: deny}]}}")
    for command in ("validate", "apply"):
        refused(command, "--strict", "-f", name, says="can never decide")


def test_a_range_of_a_chain_is_refused_if_a_service_has_it_as_a_mapping(refused: Refused) -> None:
    text = "chains: {c: {from: a, to: b, through: f, ports: ['80:8080']}}\n"
    text += "services: {s: {network: web, ports: ['80:8080']}}"
    refused("apply", "-f", file(text), says="may be a range of 8,001 ports or a mapping")


def test_a_rule_for_everything_is_exported_as_files_must_write_it(plait: Cli) -> None:
    assert apply(plait, "groups: {g: {rules: [{name: all, protocol: any}]}}")[1:3] == [
        "rule all of g created",
        "    opens: allows every protocol from everybody",
    ]
    assert plait.ok("diff", "--prune", "-f", file(plait.ok("export").out)).out == ""


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ("--name admins", "rule 'admins' may be meant for all traffic from anywhere, or lack its port"),
        ("--log --priority 5 --family 4", "add --protocol any for all traffic, or else --port, --group"),
        ("--protocol tcp --port 80:8080", "write 80-8080 for the range, or 8080 for the port that 80"),
        ("--port 22/tcp --port 80:8080/tcp", "may be a range of 8,001 ports or a mapping"),
    ],
)
def test_rule_add_refuses_an_ambiguous_rule(plait: Cli, refused: Refused, options: str, says: str) -> None:
    plait.ok("group", "create", "g")
    refused("rule", "add", "g", *options.split(), code=2, says=says)


def test_rule_add_prints_what_the_rule_matches(plait: Cli) -> None:
    plait.ok("group", "create", "g")
    for options in ("--protocol any", "--port 80-8080/tcp", "--port 80:80/tcp", "--group g", "--deny"):
        plait.ok("rule", "add", "g", *options.split())
    added = plait("rule", "add", "g", "--name", "out", "--egress")
    assert (added.out, added.err) == ("out\n", "rule out of g allows every protocol to everybody\n")


@pytest.mark.parametrize(
    "data", ["\n        #!/bin/sh\n        echo hi", " echo a\n        echo b", "\n        a: b"]
)
def test_user_data_that_yaml_would_fold_is_refused(refused: Refused, data: str) -> None:
    text = f"{WEB}ports:\n  a:\n    network: web\n    metadata:\n      user-data:{data}\n"
    refused("apply", "-f", file(text), says="begin with 'user-data: |'")


def test_ssh_keys_that_yaml_has_folded_into_one_are_refused(refused: Refused) -> None:
    keys = "ssh-keys:\n        ssh-ed25519 AAAA me\n        ssh-ed25519 AAAAB you"
    text = f"{WEB}ports:\n  a:\n    network: web\n    metadata:\n      {keys}\n"
    refused("apply", "-f", file(text), says="these are several keys")


def test_user_data_that_is_a_path_gets_a_warning(plait: Cli) -> None:
    lines = apply(plait, WEB + "ports: {a: {network: web, metadata: {user-data: ./cloud.yaml}}}")
    assert "the guest gets the text './cloud.yaml', and not that file" in lines[-2]


def test_a_subfolder_that_is_not_read_stops_pruning(plait: Cli, refused: Refused) -> None:
    file(WEB, "d/net.yaml")
    file("ports: {a: {network: web}}", "d/prod/ports.yaml")
    file("hidden: true", "d/.git/x.json")
    plait.ok("apply", "-f", "d", "-f", "d/prod", "--prune")
    refused("apply", "-f", "d", "--prune", code=2, says="would delete their objects: add '-f d/prod'")
    assert "warning: subfolder 'd/prod'" in plait("apply", "-f", "d").err


@pytest.mark.parametrize(
    ("text", "is_plaits"),
    [
        ("kind: Pod\nspec:\n  ports: [80]", False),
        ('{\n"config": {\n"port": 80}}', False),
        ("kind: {{ .Values.kind }}\nspec:\n  ports: []", False),
        ("[1, 2]", False),
        ("", False),
        ('{"Group": {"g": {}}}', True),
        ("x-a: 1\n---\ngroups: {g: {}}", True),
        ("groups: {g: {", True),
    ],
)
def test_only_a_subfolder_with_a_section_stops_a_deletion(plait: Cli, text: str, is_plaits: bool) -> None:
    file(WEB, "d/net.yaml")
    file(text, "d/sub/other.yaml")
    harmless = plait("apply", "-f", "d", "--prune")
    assert (harmless.code, bool(harmless.err)) == (0, is_plaits)
    plait.ok("group", "create", "g")
    assert plait("apply", "-f", "d", "--prune").code == (2 if is_plaits else 0)


def test_a_published_port_is_on_the_host_uplink_by_default(plait: Cli) -> None:
    text = WEB + "ports: {a: {network: web}}\nrouters: {r: {interfaces: [web], gateway: host}}\n"
    assert plait("host-uplink", "enable").code == 0
    apply(plait, text + "published: [{number: 81, port: a}]")
    plait.ok("validate", "-f", "net.yaml")
    plait.ok("diff", "--prune", "-f", file(text + "published: [{number: 81, port: a, network: host}]"))


@pytest.mark.parametrize(
    ("edited", "verb"), [(WEB.replace("10.0.0.0/24", ""), "updated"), (WEB.replace("web", "app"), "replaced")]
)
def test_a_port_on_a_host_loses_its_address_only_by_force(
    plait: Cli, refused: Refused, edited: str, verb: str
) -> None:
    plait.ok("host", "create", "h1")
    port = "ports: {a: {network: web, host: h1}}"
    apply(plait, WEB + port)
    text = edited + (port if "web" in edited else port.replace("web", "app"))
    refused("apply", "-f", file(text), "--prune", says="port a on host h1 loses 10.0.0.2")
    assert "needs --force: port a on host h1 loses 10.0.0.2" in plait("diff", "-f", file(text), "--prune").out
    lines = apply(plait, text, "--prune", "--force")
    assert lines.index(f"port a {verb}") < lines.index("    loses: 10.0.0.2")


# -- the output


def test_diff_and_apply_show_what_a_named_rule_matches(plait: Cli) -> None:
    apply(plait, SHOP)
    edited = SHOP.replace("port: 5432", "port: 5433, cidr: 10.0.0.0/8")
    effects = [
        "    opens: allows tcp 5433 from 10.0.0.0/8",
        "    closes: no longer allows tcp 5432 from everybody",
    ]
    shown = plait("diff", "-f", file(edited)).out.splitlines()
    assert (shown[0], shown[-2:]) == ("replace: rule sql of db", effects)
    assert apply(plait, edited)[:3] == ["rule sql of db replaced", *effects]


def test_all_that_the_store_has_beyond_the_files_is_reported(plait: Cli) -> None:
    apply(plait, f"x-plait-additive: true\n{SHOP}")
    edited = SHOP.replace("egress: deny, rules: [{name: sql, protocol: tcp, port: 5432}]", "")
    lines = apply(plait, edited.replace("number: 80", "number: 81"), "--prune-lists")
    kept = [
        """group db: egress "deny" kept: the files do not have it; 'egress: null' resets it""",
        "rule sql of db kept: the files do not have it; --prune deletes it",
        "    still allows tcp 5432 from everybody",
        "published port 80/tcp on out kept: the files do not have it; --prune deletes it",
    ]
    assert sorted(lines[2:-1]) == sorted(kept)
    assert sorted(plait.ok("diff", "-f", "net.yaml").out.splitlines()) == sorted(kept)


def test_many_objects_of_other_files_are_counted(plait: Cli) -> None:
    apply(plait, f"groups: {{{', '.join(f'g{each}: {{}}' for each in range(13))}}}")
    assert apply(plait, "{}")[10].startswith("3 more of kind group kept")


@pytest.mark.parametrize(
    ("higher", "is_outranked"),
    [
        ("{action: deny}", True),
        ("{action: deny, cidr: 10.0.0.0/8, protocol: tcp}", True),
        ("{action: deny, cidr: 0.0.0.0/0}", True),
        ("{priority: 1, protocol: tcp, port: [1-22, 23-99]}", True),
        ("{priority: 1, protocol: tcp, port: [1-22, 24-99]}", False),
        ("{action: deny, cidr: 10.1.0.0/24}", False),
        ("{action: deny, direction: egress}", False),
        ("{action: deny, family: 6}", False),
        ("{action: deny, group: g}", False),
    ],
)
def test_a_rule_that_can_never_decide_is_named(plait: Cli, higher: str, is_outranked: bool) -> None:
    text = (
        f"groups: {{g: {{rules: [{{name: ssh, protocol: tcp, port: 22-23, cidr: 10.1.0.0/16}}, {higher}]}}}}"
    )
    warning = "warning: net.yaml:1: groups.g.rules[0]: rule ssh of g can never decide, because rule ("
    assert apply(plait, text)[-2].startswith(warning) == is_outranked


# -- questions and interruptions


@pytest.fixture
def at_terminal(plait: Cli, monkeypatch: pytest.MonkeyPatch) -> Callable[..., Answer]:
    def run(typed: str, *args: str) -> Answer:
        with monkeypatch.context() as patch:
            patch.setattr(Session, "can_ask", True)
            patch.setattr(sys, "stdin", io.StringIO(typed))
            return plait(*args)

    return run


def test_a_destructive_change_asks_at_a_terminal(plait: Cli, at_terminal: Callable[..., Answer]) -> None:
    assert at_terminal("", "apply", "-f", file("groups: {a: {}, b: {}, c: {}}")).code == 0
    before, pruning = plait.stored(), ("apply", "--prune", "-f", file("groups: {a: {}, b: {}, d: {}}"))
    for typed, code in (("n\n", 1), ("\n", 1), ("", 130)):
        answer = at_terminal(typed, *pruning)
        assert (answer.code, plait.stored()) == (code, before)
        assert answer.err.startswith("create: group d\ndelete: group c\n1 of 2 changes delete objects")
    assert "group c deleted" in at_terminal("y\n", *pruning).out
    assert (
        "group b deleted" in at_terminal("", "apply", "--prune", "--yes", "-f", file("groups: {a: {}}")).out
    )


def test_set_gateway_names_what_it_removes_and_asks_at_a_terminal(
    plait: Cli, at_terminal: Callable[..., Answer]
) -> None:
    plait.ok("host", "create", "h1")
    apply(plait, SHOP.partition("groups")[0])
    bare, options = ("router", "set-gateway", "edge", "out"), ("--via-host", "h1", "--v6", "nat66")
    for run in (plait, partial(at_terminal, "y\n"), lambda *args: at_terminal("", *args, "--yes")):
        had = plait(*bare, *options, "-o", "json").json["gateway"]
        assert at_terminal("", *bare, *options).err == ""
        lost = f"gateway host h1, external address {had['addresses'][0]}, MAC {had['mac']}, --v6 nat66"
        before, declined = plait.stored(), at_terminal("n\n", *bare)
        assert (declined.code, f"would lose {lost}." in declined.err, plait.stored()) == (1, True, before)
        assert f"router edge no longer has {lost}:" in run(*bare).err
        plait.ok(*bare)


def test_set_gateway_loses_nothing_when_it_is_repeated_on_the_host_uplink(plait: Cli) -> None:
    assert plait("host-uplink", "enable").code == 0
    plait.ok("router", "create", "edge")
    for _ in range(2):
        plait.ok("router", "set-gateway", "edge", "host")


def test_an_object_that_appears_during_the_question_is_asked_about_again(
    plait: Cli, at_terminal: Callable[..., Answer], monkeypatch: pytest.MonkeyPatch
) -> None:
    apply(plait, "groups: {a: {}}")
    questions = []

    def confirm(question: str, **_: object) -> bool:
        questions.append(question)
        return len(questions) == 1 and bool(plait.ok("group", "create", "late"))

    monkeypatch.setattr("click.confirm", confirm)
    assert at_terminal("", "apply", "--prune", "-f", file("{}")).code == 1
    assert [each[:6] for each in questions] == ["1 of 1", "2 of 2"]
    assert plait.ok("group", "list", "-q").out == "a\nlate\n"


@pytest.mark.parametrize(
    ("made", "error", "says"),
    [
        (0, KeyboardInterrupt(), "plait: interrupted: nothing was changed\n"),
        (1, KeyboardInterrupt(), "plait: interrupted: at least 1 of 3 commits were made: repeat the command"),
        (2, StoreUnavailable("the store is gone"), "at least 2 of 3 commits were made: repeat the command"),
    ],
)
def test_an_apply_that_ends_early_reports_its_commits(
    plait: Cli, monkeypatch: pytest.MonkeyPatch, made: int, error: BaseException, says: str
) -> None:
    commit_all = applying.commit_all

    async def only_some(store, commits, *rest):
        await commit_all(store, commits[:made], *rest)
        raise error

    monkeypatch.setattr(applying, "commit_all", only_some)
    answer = plait("apply", "-f", file(f"groups: {{{', '.join(f'g{each}: {{}}' for each in range(60))}}}"))
    assert answer.err.startswith(says)
    assert answer.code == (130 if isinstance(error, KeyboardInterrupt) else 1)


# -- ordinary input


@pytest.mark.parametrize(
    ("rule", "made"),
    [
        ("{protocol: tcp, port: [80, 443]}", {"tcp 80", "tcp 443"}),
        ("{protocol: tcp, ports: '80, 8000-8080'}", {"tcp 80", "tcp 8000-8080"}),
        ("{port: [53/udp, 22/tcp]}", {"udp 53", "tcp 22"}),
        ("{protocols: [tcp, udp], port: 53}", {"tcp 53", "udp 53"}),
        ("*usual, {protocol: icmp}", {"tcp 22", "icmp None"}),
    ],
)
def test_lists_in_a_rule_make_a_rule_for_each_value(plait: Cli, rule: str, made: set[str]) -> None:
    text = f"x-usual: &usual [{{protocol: tcp, port: 22}}]\ngroups: {{g: {{rules: [{rule}]}}}}"
    apply(plait, text)
    assert rules(plait) == made
    assert apply(plait, text, "--prune") == ["3 unchanged"]


def test_a_port_that_leaves_the_list_of_a_named_rule_is_closed_without_pruning(plait: Cli) -> None:
    text = "groups: {g: {rules: [{name: web, protocol: tcp, port: [80, 443, 8080]}]}}"
    apply(plait, text)
    assert plait.ok("diff", "--prune", "-f", file(plait.ok("export").out)).out == ""
    apply(plait, text.replace("80, 443, 8080", "443"))
    assert rules(plait) == {"tcp 443"}


@pytest.mark.parametrize("options", ["--protocol tcp --port 80,443", "--port 80/tcp --port 443/tcp"])
def test_rule_add_takes_several_ports_and_rule_remove_removes_them_all(plait: Cli, options: str) -> None:
    plait.ok("group", "create", "g")
    assert plait.ok("rule", "add", "g", "--name", "web", *options.split()).out == "web\nweb:2\n"
    assert rules(plait) == {"tcp 80", "tcp 443"}
    plait.ok("rule", "remove", "g", "web")
    assert (rules(plait), plait.audit()) == (set(), [])


def test_rule_add_adds_all_rules_or_none(plait: Cli, refused: Refused) -> None:
    plait.ok("group", "create", "g")
    add = ("rule", "add", "g", "--name", "web", "--group", "g", "--protocol")
    refused(*add, "tcp", "--protocol", "icmp", "--port", "80", says="protocol icmp has no ports")
    refused(*add, "tcp", "--port", ",".join(map(str, range(1, 34))), says="add at most 32 at once")
    assert len(plait.ok(*add, "tcp", "--port", ",".join(map(str, range(1, 33))), "-o", "json").json) == 32


def test_usual_spellings_are_no_difference(plait: Cli) -> None:
    text = """
        networks: {web: {subnets: [{prefix: 10.0.0.0/24, domain: %s, routes: ["%s=10.0.0.9"]}]}}
        routers: {edge: {interfaces: [web], routes: [{prefix: %s, next-hops: [10.0.0.9]}]}}
        groups: {g: {log: %s, egress: %s, rules: [{action: %s, direction: %s}]}}
        services: {s: {network: web, ports: [80], health: tcp, interval: %s}}
    """
    apply(plait, text % ("example.com", "0.0.0.0/0", "0.0.0.0/0", "all", "deny", "deny", "egress", "90s"))
    usual = ("example.com.", "default", "default", "true", "drop", "DROP", "out", "1m30s")
    assert plait.ok("diff", "--prune", "-f", file(text % usual)).out == ""


def test_a_title_may_have_any_text_but_control_characters(plait: Cli, refused: Refused) -> None:
    title = "Lab\xa01 \U0001f469\u200d\U0001f52c"
    apply(plait, f'networks: {{web: {{title: "{title}"}}}}')
    assert plait.ok("network", "show", title, "-o", "json").json["title"] == title
    assert plait.ok("diff", "--prune", "-f", file(plait.ok("export").out)).out == ""
    refused("network", "set", "web", "--title", "a\u202eb", says=r"remove the character '\u202e'")


def test_the_host_uplink_is_called_host_in_files(plait: Cli) -> None:
    text = SHOP.replace("gateway: out", "gateway: host").replace("network: out", "network: host")
    plait.ok("validate", "-f", file(text))
    plait.ok("host-uplink", "enable")
    apply(plait, text)
    assert plait.ok("diff", "--prune", "-f", file(text)).out == ""


@pytest.mark.parametrize("options", [(), ("--prune",)])
def test_a_subnet_grows_in_place(plait: Cli, options: tuple[str, ...]) -> None:
    apply(plait, SHOP)
    port = plait.ok("port", "show", "a", "-o", "json").json
    wider = SHOP.replace("10.0.0.0/24", "10.0.0.0/23").replace(
        "ports:\n", "ports:\n  b: {network: web, address: 10.0.1.9}\n"
    )
    assert 'prefix: "10.0.0.0/24" -> "10.0.0.0/23"' in plait("diff", "-f", file(wider), *options).out
    assert apply(plait, wider, *options)[:2] == ["subnet 10.0.0.0/23 of web updated", "port b created"]
    grown = plait.ok("port", "show", "a", "-o", "json").json
    assert (grown["id"], grown["addresses"]) == (port["id"], port["addresses"])
    assert (plait.ok("diff", "--prune", "-f", "net.yaml").out, plait.audit()) == ("", [])


def test_a_subnet_does_not_grow_if_anything_is_in_the_way(plait: Cli, refused: Refused) -> None:
    two = "networks: {a: {subnets: [{prefix: 10.0.0.0/24, name: a}]}, b: {subnets: [10.0.2.0/24]}}\n"
    apply(plait, two + "routers: {edge: {interfaces: [a, b]}}\nports: {p: {network: a}}")
    refused(
        "apply",
        "-f",
        file(two.replace("0.0/24", "0.0/23") + "ports: {x: {network: c}}"),
        says="no network 'c'",
    )
    refused("apply", "-f", file(two.replace("0.0/24", "0.0/22")), says="both would be on router 'edge'")
    refused("subnet", "set", "a", "--prefix", "10.0.0.0/25", says="a subnet can only grow")
    subnet = plait.ok("subnet", "set", "a", "--prefix", "10.0.0.0/23", "-o", "json").json
    assert subnet["prefix"] == "10.0.0.0/23"
    network = plait.ok("network", "show", "a", "-o", "json").json["id"]
    plait.put(Put(docked(network, "h1", "d"), f"h1 {subnet['id']}".encode()))
    refused("subnet", "set", "a", "--prefix", "10.0.0.0/22", says="is in a Docker network of host 'h1'")


@pytest.mark.parametrize(
    ("prefix", "says"),
    [
        ("169.254.169.0/24", "takes 169.254.169.253, the address of the host's resolver"),
        ("169.254.169.254/31", "the address of the metadata service"),
        ("fd70:6c61:6974:53::/64", "the address of the host's resolver"),
    ],
)
def test_a_subnet_with_an_address_of_plait_is_refused(refused: Refused, prefix: str, says: str) -> None:
    refused("network", "create", "y", "--subnet", prefix, says=says)


def test_files_are_checked_before_a_store_exists(plait: Cli) -> None:
    names = file(WEB, "a.yaml"), file("ports: {a: {network: web, host: h1}}", "b.yaml")
    missing = Path("none.db").absolute()
    nowhere = ("--store", f"sqlite://{missing}")
    assert plait.ok("validate", "-f", *names, *nowhere).out == "the files are valid: 3 objects\n"
    shown = plait("diff", "-f", names[0], *nowhere)
    assert (shown.code, shown.out.splitlines()[0]) == (3, "create: network web")
    assert "there is no store" in shown.err
    both = plait("apply", "--dry-run", "-f", names[0], file("groups: {g: {}}", "c.yaml"), *nowhere)
    assert (both.code, "network web" in both.out, "group g" in both.out) == (0, True, True)
    assert not missing.exists()


def test_validate_refuses_what_apply_would_and_names_what_it_can_not_check(
    plait: Cli, refused: Refused
) -> None:
    refused("validate", "-f", file(WEB + "ports: {a: {network: web, address: 10.9.0.1}}"), says="net.yaml:2")
    answer = plait.ok("validate", "-f", file("routers: {edge: {gateway: infra/office}}"))
    assert "routers.edge.gateway: this depends on another project" in answer.out


def test_a_group_may_name_a_finished_job_and_is_named_at_its_application_s_end(plait: Cli) -> None:
    apply(plait, WEB + "ports: {a: {network: web}}\napplications: {shop: {placement: {job: {mode: job}}}}")
    ((key, item),) = (each for each in plait.stored().items() if each[0].startswith(PORTS))
    plait.put(Put(key, encode(replace(decode(Port, item.value), workload="shop/web"))))
    printed = "".join(
        apply(plait, "groups: {g: {containers: [shop/job]}, h: {containers: [shop/web, typo]}}")
    )
    assert ("(typo) without" in printed, "(shop/job) without" in printed) == (True, False)
    assert "its security groups g stay" in plait("application", "end", "shop", "--dry-run").err
