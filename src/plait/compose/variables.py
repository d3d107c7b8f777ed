"""Compose's variables: `${NAME:-default}` in values, and the file `.env`.

Source: Compose Specification, "Interpolation" and "Env_file format".
"""

import re
from collections.abc import Container, Mapping

from plait.manifest.text.nodes import MAX_DEPTH, Place
from plait.model.checks import Invalid

_NAME = r"[A-Za-z_][A-Za-z0-9_]*"
_TOKEN = re.compile(rf"\$\$|\$(?P<bare>{_NAME})|\$\{{(?:(?P<name>{_NAME})(?P<operator>:?[-+?]|(?=\}})))?|\}}")
_ASSIGNMENT = re.compile(
    r"""(?:export[ \t]+)?(?P<name>[\w.\[\]-]+)[ \t]*
    (?:[=:][ \t]*(?:'(?P<literal>(?:\\.|[^'\\])*)'|"(?P<quoted>(?:\\.|[^"\\])*)"|(?!['" \t])(?P<plain>[^\n]*))
    |(?=\r?\n|\Z))""",
    re.VERBOSE | re.DOTALL,
)
_BETWEEN = re.compile(r"(?:\s|#.*)*")
_MAX_CHARACTERS = 1 << 20


def interpolated(text: str, variables: Mapping[str, str]) -> str:
    """Return a text with the values of its variables; an unset one is empty. Raises Invalid."""
    return _expanded(text, 0, variables, depth=0, is_used=True)[0]


def _expanded(
    text: str, at: int, variables: Mapping[str, str], *, depth: int, is_used: bool
) -> tuple[str, int]:
    """Return the text from `at` to the brace that ends this depth, and the position behind it."""
    if depth > MAX_DEPTH:
        raise Invalid(f"variables are nested more than {MAX_DEPTH} deep")
    result = ""
    while token := _TOKEN.search(text, at):
        result, at = result + text[at : token.start()], token.end()
        if token[0] == "}" and depth:
            return result, at
        if token[0] in ("}", "$$"):
            result += token[0][0]
        elif token["bare"]:
            result += variables.get(token["bare"], "")
        elif not token["name"]:
            raise Invalid(f"{text!r} names no variable: write ${{NAME}}, or $$ for a dollar sign")
        else:
            value, operator = variables.get(token["name"]), token["operator"]
            is_set = bool(value) if operator.startswith(":") else value is not None
            takes_rest = is_set == operator.endswith("+")
            rest, at = _expanded(text, at, variables, depth=depth + 1, is_used=is_used and takes_rest)
            if takes_rest and is_used and operator.endswith("?"):
                raise Invalid(f"variable {token['name']} is required: {rest or 'set it'}")
            result += rest if takes_rest else value or ""
        if len(result) > _MAX_CHARACTERS:
            raise Invalid(f"the value has more than {_MAX_CHARACTERS:,} characters, with its variables")
    if depth:
        raise Invalid(f"{text!r} lacks a closing brace")
    return result + text[at:], len(text)


def with_env_file(file: str, text: str, known: Mapping[str, str], *, fixed: Container[str]) -> dict[str, str]:
    """Return the `known` variables and those of an env file; it changes no `fixed` one. Raises Invalid."""
    variables, at = dict(known), 0
    while (at := _behind_comments(text, at)) < len(text):
        place = Place(file, text.count("\n", 0, at) + 1)
        found = _ASSIGNMENT.match(text, at)
        if found is None:
            raise place.error("the line sets no variable: write NAME=VALUE, and close its quotes")
        at = found.end()
        try:
            value = _value(found, variables)
        except Invalid as error:
            raise place.error(error) from None
        if value is not None and found["name"] not in fixed:
            variables[found["name"]] = value
    return variables


def _behind_comments(text: str, at: int) -> int:
    skipped = _BETWEEN.match(text, at)
    return skipped.end() if skipped else at


def _value(found: re.Match[str], variables: Mapping[str, str]) -> str | None:
    if found["literal"] is not None:
        return found["literal"].replace("\\'", "'")
    if found["quoted"] is not None:
        escapes = {"n": "\n", "r": "\r", "t": "\t", "$": "$$", '"': '"', "\\": "\\"}
        return interpolated(
            re.sub(r"\\(.)", lambda each: escapes.get(each[1], each[0]), found["quoted"]), variables
        )
    if found["plain"] is not None:
        return interpolated(found["plain"].partition(" #")[0].rstrip(), variables)
    return None
