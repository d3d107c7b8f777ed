"""A rule that its file no longer has is deleted, and no other rule is."""

import io
import shlex
from pathlib import Path

import pytest
from msgspec.structs import replace

from plait.manifest.plan import rule_sources
from plait.model.codec import decode, encode
from plait.model.security.policy import Rule
from plait.store.api import Put
from plait.store.kinds import object_at

SQL, SSH = "{name: sql, port: 5432/tcp, cidr: 10.0.0.0/8}", "{name: ssh, port: 22/tcp}"
BLOCK = "{name: block, action: deny, cidr: 10.9.0.0/16}"


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def db(*rules: str) -> str:
    return f"groups: {{db: {{isolated: true, rules: [{', '.join(rules)}]}}}}\n"


def write(text: str, name: str = "rules.yaml") -> str:
    Path(name).parent.mkdir(exist_ok=True)
    Path(name).write_text(text)
    return f"--file={name}"


def rules(plait) -> list[str]:
    return sorted(plait.ok("rule", "list", "-q").out.split())


def forget_sources(plait) -> None:
    """Leave the rules as 0.5.0 has stored them."""
    for key, item in plait.stored().items():
        if object_at(key) is Rule:
            plait.put(Put(key, encode(replace(decode(Rule, item.value), sources=()))))


@pytest.mark.parametrize(
    ("edited", "left"),
    [
        (
            db(SQL) + "---\ngroups: {web: {isolated: true, rules: [{name: out, direction: egress}]}}",
            ["out", "sql"],
        ),
        ("groups: {db: {rules: []}, web: {}}", []),
        ("groups: {db: {}, web: {}}", []),
        (db(SQL, SSH), ["sql", "ssh"]),
    ],
)
def test_a_rule_that_its_file_lacks_is_a_difference_and_is_deleted(plait, edited: str, left) -> None:
    web = "---\ngroups: {web: {isolated: true, rules: [{name: out, direction: egress}]}}"
    plait.ok("apply", write(db(SQL, SSH) + web))
    assert plait("diff", write(edited)).code == 3
    plait.ok("apply", "--strict", write(edited))
    assert (rules(plait), plait("diff", write(edited)).code, plait.audit()) == (left, 0, [])


def test_an_edited_rule_without_a_name_replaces_the_old_one(plait) -> None:
    for cidr in ("10.1.0.0/16", "10.2.0.0/16"):
        plait.ok("apply", write(db(f"{{cidr: {cidr}}}")))
        assert [rule["cidr"] for rule in plait.ok("rule", "list", "-o", "json").json] == [cidr]


def test_a_file_is_the_same_from_another_folder(plait, monkeypatch) -> None:
    plait.ok("apply", write(db(SQL, SSH), "shop/rules.yaml"))
    monkeypatch.chdir("shop")
    write(db(SQL))
    plait.ok("apply", "-f", ".")
    assert rules(plait) == ["sql"]


def test_the_rules_of_commands_and_of_other_files_stay(plait, tmp_path: Path) -> None:
    plait.ok("apply", write(db(SQL)))
    plait.ok("apply", write(db(BLOCK), "blocks.yaml"))
    plait.ok("rule", "add", "db", "--name", "smtp", "--deny", "--port", "25/tcp")
    assert f"written by {tmp_path}/blocks.yaml" in plait.ok("apply", write(db())).out
    assert (rules(plait), plait("diff", write(db())).code) == (["block", "smtp"], 0)


def test_a_command_s_twin_of_a_file_s_rule_stays(plait) -> None:
    file = write(db("{port: 22/tcp}"))
    plait.ok("apply", file)
    added = [plait.ok("rule", "add", "db", "--port", "22/tcp").out.strip() for _ in range(6)]
    plait.ok("diff", file)
    plait.ok("apply", file)
    plait.ok("apply", write(db()))
    assert rules(plait) == sorted(added)


@pytest.mark.parametrize("names", [("a.yaml", "b.yaml"), ("b.yaml", "a.yaml")])
def test_a_deny_rule_of_two_files_stays_until_both_lack_it(plait, tmp_path: Path, names) -> None:
    for name in ("a.yaml", "b.yaml"):
        plait.ok("apply", write(db(BLOCK), name))
    assert f"written by {tmp_path}/{names[1]}" in plait.ok("apply", write(db(), names[0])).out
    assert rules(plait) == ["block"]
    plait.ok("apply", write(db(), names[1]))
    assert rules(plait) == []


@pytest.mark.parametrize("first", ["", "x-plait-name: first\n"])
def test_a_deny_rule_outlasts_its_latest_files_if_it_has_more_than_it_records(
    plait, monkeypatch, first
) -> None:
    monkeypatch.setattr(rule_sources, "MAX_PATHS", 2)
    plait.ok("apply", write(first + db(BLOCK), "first.yaml"))
    for text in (db(BLOCK), "groups: {db: {isolated: true}}"):
        for name in ("a.yaml", "b.yaml"):
            plait.ok("apply", write(text, name))
    assert rules(plait) == ["block"]
    if first:
        plait.ok("apply", write(first + db(), "first.yaml"))
        assert rules(plait) == []
    else:
        assert "plait rule remove db block" in plait("apply", write(db(), "first.yaml")).err


@pytest.mark.parametrize("is_additive", [False, True])
def test_a_deny_rule_of_a_command_outlasts_a_file_that_had_it_too(plait, is_additive: bool) -> None:
    if is_additive:
        plait.ok("apply", write(db(BLOCK)))
        plait.ok("apply", write("x-plait-additive: true\n" + db(BLOCK), "more.yaml"))
    else:
        plait.ok("group", "create", "db", "--isolated")
        plait.ok("rule", "add", "db", "--name", "block", "--deny", "--cidr", "10.9.0.0/16")
    plait.ok("rule", "add", "db", "--name", "ssh", "--port", "22/tcp")
    plait.ok("apply", write(db(BLOCK, SSH)))
    plait.ok("apply", write(db()))
    assert rules(plait) == ["block"]


@pytest.mark.parametrize("name", ["rules.yaml", "export.yaml"])
def test_an_allow_rule_of_two_files_needs_a_choice_when_one_lacks_it(plait, refused, name: str) -> None:
    plait.ok("apply", write(db(SQL, SSH)))
    plait.ok("apply", write(plait.ok("export").out, "export.yaml"))
    for command in ("diff", "apply"):
        refused(command, write(db(SQL), name), says="still has it")
    error = plait("apply", write(db(SQL), name)).err
    plait.ok(*shlex.split(error.split("run 'plait ")[1].partition("'")[0]))
    plait.ok("apply", write(db(SQL), name))
    assert rules(plait) == ["sql"]


def test_a_group_moves_to_another_file_when_both_are_applied_together(plait, refused) -> None:
    web = f"groups: {{web: {{isolated: true, rules: [{SSH}]}}}}"
    plait.ok("apply", write(f"{db(SQL)}---\n{web}"))
    plait.ok("apply", admin := write(web, "admin.yaml"))
    refused("apply", write(db(SQL)), says="apply both files together")
    plait.ok("apply", write(db(SQL)), admin)
    plait.ok("apply", write(db(SQL)))
    assert rules(plait) == ["sql", "ssh"]
    plait.ok("apply", write("groups: {web: {}}", "admin.yaml"))
    assert rules(plait) == ["sql"]


def test_a_file_in_a_new_folder_takes_its_rules_along(plait) -> None:
    plait.ok("apply", write(db(SQL, SSH, BLOCK)))
    plait.ok("apply", write(db(SQL, SSH, BLOCK), "new/rules.yaml"))
    plait.ok("apply", write(db(SQL), "new/rules.yaml"))
    assert rules(plait) == ["sql"]


def test_an_additive_file_neither_deletes_nor_takes_rules(plait) -> None:
    plait.ok("apply", write(db(SQL)))
    for listed in ((SQL, SSH), (BLOCK,)):
        plait.ok("apply", write("x-plait-additive: true\n" + db(*listed), "more.yaml"))
    plait.ok("apply", write(db()))
    assert rules(plait) == ["block", "ssh"]


@pytest.mark.parametrize("way", ["remove", "prune", "list", "additive"])
def test_a_rule_of_an_earlier_version_that_the_file_lacks_needs_a_choice(plait, refused, way: str) -> None:
    plait.ok("apply", write(db(SQL, SSH)))
    forget_sources(plait)
    file = write(db(SQL, BLOCK))
    for command in ("diff", "apply"):
        refused(
            command, file, says="rule ssh of db is missing, and Plait can't tell whether this file wrote it"
        )
    error = plait("apply", file).err
    if way == "remove":
        plait.ok(*shlex.split(error.split("run 'plait ")[1].partition("'")[0]))
    elif way == "list":
        write(db(SQL, BLOCK, SSH))
    elif way == "additive":
        write(error.split("'")[-2] + "\n" + db(SQL, BLOCK))
    plait.ok("apply", file, *["--prune-lists"] * (way == "prune"))
    assert ("ssh" in rules(plait)) == (way in ("list", "additive"))


def test_an_unchanged_file_takes_over_the_rules_of_an_earlier_version(plait) -> None:
    plait.ok("apply", file := write(db(SQL, SSH)))
    forget_sources(plait)
    plait.ok("apply", write("groups: {db: {containers: []}}", "open.yaml"))
    plait.ok("diff", file)
    plait.ok("apply", file)
    plait.ok("apply", write(db(SQL)))
    assert (rules(plait), plait.audit()) == (["sql"], [])


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("copy/rules.yaml", db(BLOCK)),
        ("copy/rules.yaml", db(SQL)),
        ("rules.yaml", "groups: {blog: {}}"),
    ],
)
def test_a_file_that_may_be_another_one_deletes_nothing(plait, refused, name: str, text: str) -> None:
    plait.ok("apply", write(db(SQL, SSH)))
    refused("apply", write(text, name), says="can't tell whether this file wrote it")


def test_a_moved_file_that_has_lost_a_group_is_refused(plait, refused) -> None:
    plait.ok("apply", write(db(SQL) + f"---\ngroups: {{web: {{rules: [{SSH}]}}}}"))
    refused("apply", write(db(SQL), "copy/rules.yaml"), says="rule ssh of web is missing")


def test_files_of_one_name_in_two_folders_are_two_files(plait) -> None:
    plait.ok("apply", write(db(SQL), "shop/rules.yaml"))
    plait.ok(
        "apply", write(f"groups: {{db: {{}}, blog: {{isolated: true, rules: [{SSH}]}}}}", "blog/rules.yaml")
    )
    plait.ok("apply", write("x-plait-name: wiki\n" + db(BLOCK), "wiki/rules.yaml"))
    assert rules(plait) == ["block", "sql", "ssh"]


@pytest.mark.parametrize(("name", "codes", "left"), [("", [0, 1], 2), ("x-plait-name: shop\n", [0, 0], 1)])
def test_standard_input_deletes_rules_only_under_a_name(plait, monkeypatch, name, codes, left) -> None:
    def piped(text: str) -> int:
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO((name + text).encode())))
        return plait("apply", "-f", "-").code

    assert ([piped(db(SQL, SSH)), piped(db(SQL))], len(rules(plait))) == (codes, left)


def test_a_file_keeps_its_rules_when_it_gets_a_name_and_moves(plait) -> None:
    plait.ok("apply", write(db(SQL, SSH, BLOCK)))
    plait.ok("apply", write("x-plait-name: shop\n" + db(SQL, SSH)))
    plait.ok("apply", write("x-plait-name: shop\n" + db(SQL), "build/net.yaml"))
    assert rules(plait) == ["sql"]


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("groups:\n  db:\n    rules:\n", "which would delete rule sql of db"),
        ("x-plait-additive: maybe\n" + db(), "write true or false"),
        ("x-plait-name: [a]\n" + db(), "this is not a name"),
    ],
)
def test_a_failed_template_deletes_no_rule(plait, refused, text: str, says: str) -> None:
    plait.ok("apply", write(db(SQL)))
    refused("apply", write(text), says=says)


def test_a_command_s_rule_is_no_reason_to_refuse_standard_input(plait, monkeypatch) -> None:
    plait.ok("group", "create", "db", "--isolated")
    plait.ok("rule", "add", "db", "--name", "smtp", "--deny", "--port", "25/tcp")
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(db(SQL).encode())))
    plait.ok("apply", "-f", "-")
    assert rules(plait) == ["smtp", "sql"]
