"""The declared kinds of faults. Most are rare, so a wrong call would first fail during an outage."""

import ast
import re
import sys
from pathlib import Path
from string import Formatter

import msgspec
import pytest
from docgen.check_codes import with_codes
from docgen.fault_topics import MEANINGS, REMEDIES, topic_of
from docgen.faults import document

from plait.agent.faults import Faults
from plait.api.problems import problem_of as problem_details
from plait.diagnose.problems import explained, store_problem
from plait.doctor import faults as doctor_faults
from plait.doctor.fault_catalogue import declared
from plait.frontends.engines.containers import problem_of, read_member
from plait.model.checks import Invalid
from plait.model.entities import Problem
from plait.model.health import components, fault_kinds
from plait.model.health.accepted_problems import identity_of
from plait.model.health.faults import FaultKind

ROOT = Path(__file__).parents[3]


def test_the_reference_page_is_up_to_date() -> None:
    assert (ROOT / "docs/reference/faults.md").read_text() == document(), "run 'make docs'"


def test_the_doctor_s_page_lists_each_of_its_codes_under_a_check() -> None:
    page = (ROOT / "docs/reference/doctor.md").read_text()
    assert page == with_codes(page), "run 'make docs'"
    codes = {kind.code for kind in vars(doctor_faults).values() if isinstance(kind, FaultKind)}
    of_no_check = {"options-refused", "self-checks-failed"}
    assert codes - set(re.findall(r"faults\.md#([\w-]+)", page)) == of_no_check


def test_each_code_has_a_heading_a_meaning_a_remedy_and_a_guide() -> None:
    entries = dict(re.findall(r"^### (\S+)\n\n((?:- .*\n)+)", document(), re.MULTILINE))
    assert set(entries) == {kind.code for kind in declared()} >= {*MEANINGS, *REMEDIES}
    for code, entry in entries.items():
        meaning, remedy, *_, guide = re.sub(r"\*+[^*]+\*+", "", entry).splitlines()
        assert len(re.findall(r"\w+", meaning)) >= 2, f"add {code} to MEANINGS in docgen/fault_topics.py"
        assert re.search(r"\w", remedy), f"add {code} to REMEDIES in docgen/fault_topics.py"
        assert guide.endswith(".md)")


@pytest.mark.parametrize(
    ("code", "guide"),
    [("host-new", "failures"), ("host-uplink-new", "host-uplink"), ("hostile", "troubleshooting")],
)
def test_a_new_code_gets_a_guide_by_its_first_words(code: str, guide: str) -> None:
    assert Path(topic_of(code).guide).stem == guide


def test_codes_are_unique_and_causes_are_declared() -> None:
    kinds = declared()
    codes = {kind.code for kind in kinds}
    assert len(codes) == len(kinds)
    assert {code for kind in kinds for code in kind.explained_by} <= codes


@pytest.mark.ci
def test_each_call_gives_the_values_of_its_templates() -> None:
    declared()
    fields: dict[str, list[set[str]]] = {}
    for module in [module for name, module in sys.modules.items() if name.startswith("plait.")]:
        for name, kind in vars(module).items():
            if isinstance(kind, FaultKind):
                parts = Formatter().parse(kind.text + kind.remedy + kind.subject)
                fields.setdefault(name, []).append({field for _, field, _, _ in parts if field})
    texts = (path.read_text() for path in ROOT.glob("src/**/*.py"))
    trees = (ast.parse(text) for text in texts if re.search(r"fault_kinds|faults", text))
    calls = (node for tree in trees for node in ast.walk(tree) if isinstance(node, ast.Call))
    checked = 0
    for call in calls:
        name = getattr(call.func, "attr", getattr(call.func, "id", ""))
        if name in fields and None not in (given := {keyword.arg for keyword in call.keywords}):
            assert given in fields[name], ast.unparse(call)
            checked += 1
    assert checked > 40


def test_a_fault_is_explained_only_by_present_faults_of_its_own_host() -> None:
    full = components.fault_of("disk", "No space left: /var").of("host", "h1")
    unsaved = fault_kinds.REPLICA_UNSAVED(reason="full", path="/var")
    older = Problem(kind="host", name="h3", text="it broke (a: b): run 'x: y'")
    problems = explained([full, unsaved.of("host", "h1"), unsaved.of("host", "h2"), older])
    assert [(each.code, each.explained_by, each.remedy) for each in problems] == [
        ("disk", (), "free disk space for state_dir"),
        ("replica-unsaved", ("disk",), "free some space at /var"),
        ("replica-unsaved", (), "free some space at /var"),
        ("other", (), "see 'plait status'"),
    ]


def test_the_remedy_of_a_wrong_label_is_that_of_its_message() -> None:
    member, faults = read_member("a", {"plait.groups": "b:c"}, {}), Faults("h1")
    faults.set_component("containers", [problem_of(member, f"is closed: {member.unknown_filter}")])
    health = faults.health()
    fault = components.fault_of(*health.components[0], dict(health.remedies)["containers"])
    assert fault.kind.code == "containers"
    assert fault.remedy.startswith("use 1 to 63 letters")
    assert msgspec.json.encode((member, health))
    faults.set_state("containers", "it broke: badly")
    assert not faults.health().remedies


@pytest.mark.ci
def test_no_error_has_its_remedy_inside_its_problem() -> None:
    def with_one_text(errors: str, *files: str) -> list[str]:
        call = re.compile(rf'\b(?:{errors})\(((?:\s*f?"[^"\n]*")+)\s*\)')
        paths = (path for pattern in files for path in ROOT.glob(f"src/plait/{pattern}"))
        return [text for path in paths for text in call.findall(path.read_text())]

    texts = with_one_text(
        "Invalid|StoreError|StoreUnavailable|ConfigError|NotNow|CallFailed|NoAgent", "**/*.py"
    )
    of_the_api = "api/**/*.py", "operations/**/*.py", "features/**/operations.py"
    texts += with_one_text("ClickException|UsageError|BadParameter|fail", *of_the_api)
    joined = [text for text in texts if re.search(r": [a-z'][^:]*$", text)]
    assert not joined, "pass the remedy as a second argument"


def test_a_remedy_passes_the_errors_that_quote_it_and_no_others() -> None:
    def handled(template: str) -> Invalid:
        error = Invalid(template.format(cause := Invalid("a: b is wrong", "write c: d")))
        error.__context__ = cause
        return error

    answers = [problem_details(handled(template)) for template in ("option x: {}", "({}): No such file")]
    assert [(answer["problem"], answer["way_out"]) for answer in answers] == [
        ("option x: a: b is wrong", "write c: d"),
        ("(a: b is wrong: write c: d): No such file", None),
    ]


def test_faults_that_a_host_can_have_several_times_have_a_subject() -> None:
    several = re.compile(
        r"bgp-(?!daemon|route-limit|too-many-targets)|border-(?!port|swarm-port-unknown)"
        r"|.*-not-granted|application-service-|machine-"
    )
    assert [kind.code for kind in declared() if several.match(kind.code) and not kind.subject] == []


def test_each_problem_of_a_store_has_its_own_lasting_identity() -> None:
    lines = (
        "etcd can't be reached (192.0.2.1:2379: {reason}): start it",
        "etcd can't be reached (192.0.2.2:2379: {reason}): start it",
        "etcd 192.0.2.1:2379: its database has {size} MiB of at most 2048 MiB: raise its quota",
        "etcd member 8e9e05c52164694d has used up its quota and refuses writes: compact it",
        "etcd member 8e9e05c52164694d has corrupt data: remove it",
    )
    first, later = (
        {identity_of(store_problem(line.format(reason=reason, size=size))) for line in lines}
        for reason, size in (("refused", 1900), ("no answer", 2000))
    )
    assert (len(first), first) == (len(lines), later)
