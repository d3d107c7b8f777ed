"""mutmut, with mutations that each switch one condition off. `make mutants` runs it.

mutmut's own mutations invert conditions, which any test of the usual case notices. A missing refusal shows
only if the usual case still works. pyproject.toml lists the modules and their tests.
"""

import sys
from collections.abc import Iterator

import libcst as cst
import libcst.matchers as m
from mutmut.__main__ import cli, collect_source_file_mutation_data, get_diff_for_mutant, status_by_exit_code
from mutmut.mutation.mutators import mutation_operators

_CHECK = m.Name(m.MatchRegex(r"_?(check|refuse|require|sets_only|may_claim)(_\w+)?"))
_CALL_OF_CHECK = m.Call(_CHECK | m.Attribute(attr=_CHECK))
_REFUSAL = m.SimpleStatementLine([m.Raise() | m.Return() | m.Continue() | m.Expr(m.Yield())])


def _constant(condition: cst.BaseExpression, value: bool) -> cst.BaseExpression:
    """The condition is still evaluated, because it may assign a name."""
    enclosed = condition.with_changes(lpar=[cst.LeftParen()], rpar=[cst.RightParen()])
    return cst.BooleanOperation(enclosed, cst.Or() if value else cst.And(), cst.Name(str(value)))


def without_guard(node: cst.If) -> Iterator[cst.If]:
    """A refusal never happens, and any other branch always does."""
    yield node.with_changes(test=_constant(node.test, not m.matches(node.body.body[-1], _REFUSAL)))


def without_filter(node: cst.CompIf) -> Iterator[cst.CompIf]:
    yield node.with_changes(test=_constant(node.test, True))


def without_operand(node: cst.BooleanOperation) -> Iterator[cst.BooleanOperation]:
    neutral = cst.Name(str(isinstance(node.operator, cst.And)))
    if m.matches(node.right, m.SimpleString() | m.Tuple() | m.Dict() | m.List() | m.Integer()):
        return  # This is a default, and no condition.
    for side in ("left", "right"):
        if not isinstance(getattr(node, side), cst.BooleanOperation):
            yield node.with_changes(**{side: neutral})


def without_check(node: cst.Expr | cst.Return) -> Iterator[cst.Expr | cst.Return]:
    if node.value is not None and m.matches(node.value, _CALL_OF_CHECK | m.Await(_CALL_OF_CHECK)):
        yield node.with_changes(value=cst.Name("None"))


# mutmut has no option for other mutations, so the Makefile pins its version.
mutation_operators[:] = [
    (cst.If, "guard", without_guard),
    (cst.CompIf, "filter", without_filter),
    (cst.BooleanOperation, "operand", without_operand),
    (cst.Expr, "check", without_check),
    (cst.Return, "check", without_check),
]


def print_survivors(patterns: list[str]) -> None:
    """Print each selected mutant that no test has noticed. A test that hangs has noticed it."""
    mutants, _ = collect_source_file_mutation_data(mutant_names=patterns)
    for file, name, exit_code in mutants:
        if (status := status_by_exit_code[exit_code]) not in ("killed", "timeout"):
            print(f"\n{name}: {status}\n{get_diff_for_mutant(name, path=file.path)}")


if __name__ == "__main__":
    cli(["run", *sys.argv[1:]], standalone_mode=False)
    print_survivors(sys.argv[1:])
