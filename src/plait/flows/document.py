"""`python -m plait.flows.document` prints docs/design/pipeline.md: every flow table, as it is declared."""

from plait.flows.pipeline import PIPELINE, Declaration, table_name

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
    return HEAD + "".join(map(_row, PIPELINE))


def _row(each: Declaration) -> str:
    following = ", ".join(f"{table:d}" for table in sorted(each.leads_to))
    return f"| {each.table:d} | `{table_name(each.table)}` | {each.purpose} | {each.miss} | {following} |\n"


if __name__ == "__main__":
    print(document(), end="")
