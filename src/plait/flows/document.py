"""`python -m plait.flows.document` prints docs/design/pipeline.md: every flow table, as it is declared."""

from plait.flows.pipeline import table_name
from plait.flows.priority import TableDeclaration
from plait.flows.tables import DECLARATIONS

HEAD = """\
# Flow tables

Generated from [`flows/pipeline.py`](../../src/plait/flows/pipeline.py) by `make docs`: change that file, not
this page. Its docstring draws the tables, and [the architecture](../architecture.md) explains the main paths.
`plait flows` and `plait trace -v` print these names; `ovs-ofctl` prints the numbers.

| number | table | purpose | on a miss | next tables |
|---|---|---|---|---|
"""


def document() -> str:
    """Return the reference of flow tables as Markdown."""
    return HEAD + "".join(map(_row, (DECLARATIONS[number] for number in sorted(DECLARATIONS))))


def _row(each: type[TableDeclaration]) -> str:
    following = ", ".join(
        f"{table:d}" for table in sorted((*each.next_tables, *(back.table for back in each.returns)))
    )
    purpose = (each.__doc__ or "").splitlines()[0]
    return f"| {each.table:d} | `{table_name(each.table)}` | {purpose} | {each.miss} | {following} |\n"


if __name__ == "__main__":
    print(document(), end="")
