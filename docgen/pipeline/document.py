"""Generates docs/design/pipeline.md."""

import ast
import inspect
import sys
import textwrap
from collections.abc import Iterable, Iterator
from functools import cache
from itertools import pairwise
from pathlib import Path
from string import Template
from types import ModuleType

from docgen.pipeline import captions
from docgen.pipeline.examples import Example
from plait.diagnose import path
from plait.flows import registers
from plait.flows.flow import Flow
from plait.flows.pipeline import Table
from plait.flows.priority import MISS, Priority, PriorityRange, TableDeclaration
from plait.flows.tables import DECLARATIONS, STAGES, classes_of, tables_of

_LINE_CHARACTERS = 100


def document() -> str:
    """Return the manual of the pipeline as Markdown. Raises ValueError if a caption is out of date."""
    example = Example()
    return Template(Path(__file__).with_name("template.md").read_text()).substitute(
        stages=_table(("stage", "work", "tables"), map(_stage_row, STAGES)),
        registers=_table(("name", "field", "content"), _register_rows()),
        to_service=_walk(example, example.to_service(), captions.TO_SERVICE),
        to_outside=_walk(example, example.to_outside(), captions.TO_OUTSIDE),
        to_published_port=_walk(example, example.to_published_port(), captions.TO_PUBLISHED_PORT),
        returns=_table(("from", "to", "packets"), _return_rows()),
        tables="\n\n".join(part for stage in STAGES for part in _stage_section(stage)),
    )


def sentence_of(module_name: str, name: str) -> str:
    """Return the docstring of a priority or a register. Raises ValueError if it has none."""
    sentence = _docstrings(module_name).get(name, "")
    if not sentence.endswith("."):
        raise ValueError(
            f"{name} of {module_name} has no sentence: add a docstring that ends with a full stop"
        )
    return sentence


@cache
def _docstrings(module_name: str) -> dict[str, str]:
    """Return the docstrings of a module's variables, by "NAME" or "Class.NAME". Python does not keep them."""
    body = ast.parse(inspect.getsource(sys.modules[module_name])).body
    scopes = [("", body), *((f"{node.name}.", node.body) for node in body if isinstance(node, ast.ClassDef))]
    texts = {}
    for prefix, statements in scopes:
        for pair in pairwise(statements):
            match pair:
                case ast.Assign(targets=[ast.Name(name)]), ast.Expr(ast.Constant(str(text))):
                    texts[prefix + name] = _one_line(text)
    return texts


def title_and_work(stage: ModuleType) -> tuple[str, str]:
    """Return the two parts of a stage's docstring, which has the form "Title: a sentence"."""
    title, _, work = _one_line(stage.__doc__ or "").partition(": ")
    return title, work[0].upper() + work[1:]


def _stage_row(stage: ModuleType) -> tuple[str, ...]:
    return *title_and_work(stage), _links(declaration.table for declaration in tables_of(stage))


def _register_rows() -> Iterator[tuple[str, ...]]:
    for name, register in vars(registers).items():
        if isinstance(register, registers.Register):
            first, last = register.offset, register.offset + register.bits - 1
            bits = (
                ""
                if register.bits in (32, 64, 128)
                else f"[{first}..{last}]"
                if last > first
                else f"[{first}]"
            )
            yield name, f"`{register.field}{bits}`", sentence_of(registers.__name__, name)


def _return_rows() -> Iterator[tuple[str, ...]]:
    for table in Table:
        for back in DECLARATIONS[table].returns:
            yield _links([table]), _links([back.table]), back.text


def _stage_section(stage: ModuleType) -> Iterator[str]:
    title, work = title_and_work(stage)
    yield f"## Stage: {title}"
    yield f"{work} The tables are declared in {_source_link(stage.__name__)}."
    for declaration in tables_of(stage):
        yield f"### {declaration.table.name}"
        yield f"Table {declaration.table:d}. {inspect.cleandoc(declaration.__doc__ or '')}"
        yield _connections(declaration)
        yield _table(("priority", "name", "packets and actions"), _priority_rows(declaration))


def _connections(declaration: type[TableDeclaration]) -> str:
    sources = [
        table for table in Table if table != declaration.table and declaration.table in _targets(table)
    ]
    lists = ("From", sources), ("To", _targets(declaration.table))
    sentences = [f"{word} {_links(tables)}." for word, tables in lists if tables]
    return " ".join((*sentences, f"Match fields: `{declaration.matches}`."))


def _targets(table: Table) -> list[Table]:
    declaration = DECLARATIONS[table]
    return sorted({*declaration.next_tables, *(back.table for back in declaration.returns)})


def _priority_rows(declaration: type[TableDeclaration]) -> Iterator[tuple[str, ...]]:
    """Yield the priorities of the core and of all features together, from the highest to the miss."""
    declared = [(owner, priority) for owner in classes_of(declaration.table) for priority in owner.declared]
    for owner, priority in sorted(declared, key=lambda pair: -pair[1].numbers[0]):
        module, name = owner.__module__, f"`{priority.name}`"
        if owner is not declaration:
            name += f" ([{module.split('.')[-2]}]({_source_path(module)}))"
        numbers = priority.numbers
        number = f"{numbers[0]}" if len(numbers) == 1 else f"{numbers[0]} to {numbers[-1]}"
        yield number, name, sentence_of(module, f"{owner.__name__}.{priority.name}")
    yield f"{MISS}", "miss", f"{declaration.miss[0].upper()}{declaration.miss[1:]}."


def _walk(example: Example, trace: path.Path, steps: Iterable[captions.Caption]) -> str:
    """Return the flows of a trace with their captions, as one block for each host."""
    remaining = iter(steps)
    blocks = []
    for leg in trace.legs:
        lines = []
        for step in leg.steps:
            declared, caption = next(remaining, (None, ""))
            if declared is None or step.flow is None or not _describes(declared, step.flow):
                raise ValueError(f"captions.py lacks the step {step.flow}: add it, or correct its priority")
            name = "miss" if isinstance(declared, Table) else f"{declared.name} ({step.flow.priority})"
            match, actions = example.hosts[leg.host].texts(step.flow, str)
            lines.append(f"{Table(step.table).name} {name}: {caption}")
            lines += [*_wrapped("match", match), *_wrapped("actions", actions)]
        blocks.append("\n".join((f"On {leg.host}:", "", "```text", *lines, "```")))
    if (unused := next(remaining, None)) is not None:
        raise ValueError(f"the packet ends before the caption {unused[1]!r}: remove it from captions.py")
    return "\n\n".join(blocks)


def _describes(declared: Priority | PriorityRange | Table, flow: Flow) -> bool:
    if isinstance(declared, Table):
        return (flow.table, flow.priority) == (declared, MISS)
    return flow.table == declared.table and flow.priority in declared.numbers


def _wrapped(label: str, text: str) -> list[str]:
    """Return a match or actions as indented lines, which break only after commas."""
    first = f"    {label:8}"
    lines = textwrap.wrap(text.replace(",", ", "), _LINE_CHARACTERS - len(first), break_on_hyphens=False)
    return [
        (" " * len(first) if index else first) + line.replace(", ", ",") for index, line in enumerate(lines)
    ]


def _table(heads: tuple[str, ...], rows: Iterable[tuple[str, ...]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in (heads, ("---",) * len(heads), *rows))


def _links(tables: Iterable[Table]) -> str:
    return ", ".join(f"[{table.name}](#{table.name.lower()})" for table in tables)


def _source_link(module_name: str) -> str:
    return f"[`{module_name.rpartition('.')[2]}.py`]({_source_path(module_name)})"


def _source_path(module_name: str) -> str:
    return f"../../src/{module_name.replace('.', '/')}.py"


def _one_line(text: str) -> str:
    return " ".join(text.split())
