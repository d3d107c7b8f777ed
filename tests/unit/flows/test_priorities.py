"""Each flow has a declared priority, and the declarations are complete, ordered and in use."""

import ast
import re
import textwrap
from functools import cache
from itertools import pairwise, product
from pathlib import Path

import pytest
from docgen.pipeline.document import sentence_of, title_and_work
from tests.trace.declared import Undeclared, check
from tests.trace.scenes.outside_scene import CLIENT, ROUTER_MAC, A, C, compiled

import plait
from plait.features.chains.model import MAX_POSITION
from plait.features.chains.priorities import InL2
from plait.features.plugins.priorities import InPluginEgress, InPluginIngress
from plait.flows.address_numbers import mac_number
from plait.flows.flow import Flow, flow
from plait.flows.packet import tcp
from plait.flows.pipeline import Table
from plait.flows.priority import EXPIRED_FRAGMENTS, MISS, Priority
from plait.flows.tables import DECLARATIONS, STAGES, classes_of, priorities_of
from plait.flows.tables.egress_rules import EgressRulesTable
from plait.flows.tables.ingress_rules import IngressRulesTable
from plait.flows.tables.snat import ExitNewTable, ExitTable, OutsideTable
from plait.flows.trace import Switch
from plait.flows.tracker import Tracker
from plait.model.security.policy import MAX_PRIORITY, Action, Direction, Rule
from plait.plugin import MAX_RULES

SOURCE = Path(plait.__file__).parent
CLASSES = [owner for table in Table for owner in classes_of(table)]


@cache
def builders() -> dict[str, str]:
    """Return the text of the modules that may build flows, by their paths."""
    texts = {str(path.relative_to(SOURCE)): path.read_text() for path in SOURCE.rglob("*.py")}
    return {
        path: text
        for path, text in texts.items()
        if "plait.flows" in text and not re.match(r"flows/tables/|diagnose/|.*/priorities\.py", path)
    }


def test_a_flow_with_an_undeclared_priority_is_refused() -> None:
    check(ExitTable.OVERSIZE.flow(b"", b""))
    with pytest.raises(Undeclared, match="EXIT has no priority 301"):
        check(flow(Table.EXIT, ExitTable.OVERSIZE.number + 1, b"", b""))


def test_no_module_builds_a_flow_from_a_bare_priority() -> None:
    """This covers flows that no scene compiles. The agent also makes keys of the switch's own flows."""
    bare = [
        f"{path}:{node.lineno}"
        for path, text in builders().items()
        if path not in ("flows/flow.py", "flows/priority.py") and re.search(r"(?<![\w.])flow(_key)?\(", text)
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Call) and ast.unparse(node.func) in ("flow", "flow_key") and node.args[1:]
        if not re.fullmatch(r"MISS|\w+\.priority", ast.unparse(node.args[1]))
    ]
    assert not bare, "declare the priority in flows/tables or a feature's priorities.py, and call its flow()"
    assert [path for path, text in builders().items() if re.search(r"\bPriority(Range)?\(", text)] == [
        "flows/priority.py"
    ]


def test_each_class_lists_its_priorities_from_the_highest() -> None:
    for owner in CLASSES:
        for first, second in pairwise(owner.declared):
            if first.numbers[0] < second.numbers[0]:
                pytest.fail(f"in {owner.__name__}, {second.name} is higher than {first.name}: list it first")
        for priority in owner.declared:
            assert MISS < priority.numbers[0] <= priority.numbers[-1] <= EXPIRED_FRAGMENTS, priority.name


def test_each_table_and_priority_has_a_sentence() -> None:
    assert DECLARATIONS.keys() == set(Table)
    for declaration in DECLARATIONS.values():
        assert (declaration.__doc__ or "").strip().endswith("."), declaration
    for owner in CLASSES:
        for priority in owner.declared:
            assert sentence_of(owner.__module__, f"{owner.__name__}.{priority.name}")
    with pytest.raises(ValueError, match=r"ExitTable\.matches of .* has no sentence"):
        sentence_of(ExitTable.__module__, "ExitTable.matches")


def test_each_priority_is_used() -> None:
    """An app may name a priority by a variable that stands for one of several classes."""
    for owner in CLASSES:
        users = "".join(text for text in builders().values() if re.search(rf"\b{owner.__name__}\b", text))
        for priority in owner.declared:
            if priority.name != "EXPIRED_FRAGMENT":
                assert re.search(rf"\.{priority.name}\b", users), f"{owner.__name__}.{priority.name}"


def test_a_reason_for_drops_belongs_to_one_kind_of_flow() -> None:
    """A trace finds the reason by table and number."""
    for table in Table:
        for priority in priorities_of(table):
            if isinstance(priority, Priority) and priority.reason:
                sharing = [other.name for other in priorities_of(table) if priority.number in other.numbers]
                assert sharing == [priority.name], (
                    f"{table.name}: a priority with a reason needs a number of its own"
                )


def test_only_a_declared_return_goes_to_an_earlier_table() -> None:
    for table, declaration in DECLARATIONS.items():
        assert all(following > table for following in declaration.next_tables), declaration
        assert all(back.table <= table for back in declaration.returns), declaration


def test_a_range_refuses_a_priority_outside_of_it() -> None:
    assert [OutsideTable.PREFIX.at(length).number for length in (0, 128)] == [51, 179]
    for length in (-1, 129):
        with pytest.raises(ValueError, match=f"PREFIX of OUTSIDE has no priority at offset {length}"):
            OutsideTable.PREFIX.at(length)


def test_the_ranges_hold_all_that_the_model_accepts() -> None:
    highest = Rule(
        id="r", name="r", group="g", direction=Direction.INGRESS, action=Action.DENY, priority=MAX_PRIORITY
    )
    assert len(EgressRulesTable.RULE.numbers) == len(IngressRulesTable.RULE.numbers) == highest.rank + 1
    assert len(InPluginEgress.RULE.numbers) == len(InPluginIngress.RULE.numbers) == MAX_RULES
    assert len(InL2.CLASSIFIER.numbers) == 2 * MAX_POSITION


def test_the_picture_shows_each_main_stage_and_only_real_tables() -> None:
    picture = (Path(__file__).parents[3] / "docs/pictures/pipeline.svg").read_text()
    boxes = re.findall(r'class="name">(.+)</text>\n.*>(.+)</text>', picture)
    assert {title for title, _ in boxes} == {title_and_work(stage)[0] for stage in STAGES[:-2]}
    assert {name for _, names in boxes for name in re.findall(r"\w+", names)} <= Table.__members__.keys()


def test_the_manual_s_example_of_a_new_flow_drops_its_packets(monkeypatch: pytest.MonkeyPatch) -> None:
    manual = (Path(__file__).parents[3] / "docs/design/pipeline.md").read_text()
    declaration, app = re.findall(r"```python\n(.*?) *```", manual, re.DOTALL)
    names = {"Priority": Priority}
    exec(textwrap.dedent(declaration) + "def flows():\n" + app, names)
    smtp = names["SMTP"].bind(Table.EXIT_NEW, "SMTP")
    assert not any(smtp.number in priority.numbers for priority in priorities_of(Table.EXIT_NEW))
    monkeypatch.setattr(ExitNewTable, "SMTP", smtp, raising=False)
    compiled_flows = (Flow(key, entry.instructions) for key, entry in compiled("h1").flows.items())
    switch = Switch([*compiled_flows, *names["flows"]()], [])
    for sender, port in product((A, C), (25, 26)):
        packet = tcp(mac_number(sender.mac), mac_number(ROUTER_MAC), sender.ip, CLIENT[0], port)
        last = switch.trace(packet, sender.ofport, tracker=Tracker()).steps[-1]
        assert last.table == (Table.EXIT_NEW if port == 25 else Table.UPLINK)
