"""Generates docs/reference/api-resources.md. A test compares the two, and so notices a renamed field."""

from plait.api.resource import P
from plait.api.resources import RESOURCES, ROOT
from plait.api.rest.operations import RestOperation

HEAD = f"""\
# Resources of the API

Generated from the commands by `make docs`. [The API](api.md) explains how to use them, and
each command's `--help` the fields. Paths begin with `{ROOT}`; `P` is `{P}`. Bold fields are required.
POST, PUT and PATCH take their fields in a JSON body; GET and DELETE take them in the query. `a=b` means that
the field `a`, as answers and files have it, can stand for `b`.

| request | command | fields |
|---|---|---|
"""


def document() -> str:
    """Return the reference of API resources as Markdown."""
    return HEAD + "".join(_row(RestOperation(each)) for each in RESOURCES)


def _row(operation: RestOperation) -> str:
    resource = operation.resource
    path = resource.path.replace(P, "P").replace(":path", "")
    fields = " ".join(f"**{name}**" if each.is_required else name for name, each in operation.fields.items())
    fields += "".join(f" {name}={each.of}" for name, each in operation.synonyms.items() if name != each.of)
    return f"| `{resource.method} {path}` | {resource.command} | {fields} |\n"
