"""The documents name things that exist: files, headings, make targets, commands and their options."""

import re
import runpy
import shlex
from collections.abc import Callable, Iterator
from itertools import takewhile
from pathlib import Path

import click
import pytest
from docgen import metrics
from docgen.pipeline import document as flows

from plait.cli.main import cli
from plait.flows.pipeline import Table

ROOT = Path(__file__).parents[3]
INDEX = ROOT / "docs/README.md"
PAGES = sorted(ROOT.glob("docs/**/*.md"))
DOCUMENTS = sorted([*ROOT.glob("*.md"), *ROOT.glob("bench/*.md"), ROOT / "openstack/README.md", *PAGES])
HAND_WRITTEN = [document for document in DOCUMENTS if document.name not in ("cli.md", "configuration.md")]

_LINK = re.compile(r"\]\(([^)\s]+)\)")
_PAGE = re.compile(r"(?<![\w/])docs/[\w/-]+\.md")
_CODE = re.compile(r"^ *```[^\n]*\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
_PROMPT = re.compile(r"^(\$|\w+#) +")
_INLINE = re.compile(r"`(plait [^`]+)`")
_BREAKS = {"|", "||", "&&", ";", ">", "<"}
"""Where one command of a shell line ends."""


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: path.name)
def test_links_lead_to_files_and_headings_that_exist(document: Path) -> None:
    for link in _LINK.findall(document.read_text()):
        if re.match(r"\w+://", link):
            continue
        path, _, heading = link.partition("#")
        target = (document.parent / path).resolve() if path else document
        assert target.exists(), f"{document.name} links to {link}"
        if heading:
            assert heading in _headings(target), f"{document.name} links to {link}"


@pytest.mark.parametrize("document", HAND_WRITTEN, ids=lambda path: path.name)
def test_commands_and_their_options_exist(document: Path) -> None:
    for words in _commands(document.read_text()):
        command, rest = _resolve(words)
        known = {option for each in command.params for option in (*each.opts, *each.secondary_opts)}
        known |= {"--help", "-h"}
        options = [word.partition("=")[0] for word in takewhile(lambda word: word != "--", rest)]
        unknown = {option for option in options if option.startswith("-")} - known
        assert not unknown, f"{document.name}: 'plait {' '.join(words)}' has no {', '.join(unknown)}"


def test_no_page_installs_docker_over_the_one_that_a_server_has() -> None:
    """apt removes docker-ce to install docker.io, and Debian 13's docker.io only recommends its client."""
    command = "command -v docker || apt-get install --install-recommends docker.io"
    for document in DOCUMENTS:
        for line in re.findall(r".*apt(?:-get)? install .*docker\.io.*", document.read_text()):
            assert line.endswith(command), document.name


def test_make_targets_that_are_named_exist() -> None:
    targets = set(" ".join(re.findall(r"^([a-z][a-z -]*):", (ROOT / "Makefile").read_text(), re.M)).split())
    for document in DOCUMENTS:
        text = document.read_text()
        named = re.findall(r"`make ([a-z-]+)", text)
        named += [
            name for block in _CODE.findall(text) for name in re.findall(r"^make ([a-z-]+)", block, re.M)
        ]
        assert set(named) <= targets, document.name


def test_the_index_links_every_page() -> None:
    pages = {str(path.relative_to(INDEX.parent)) for path in PAGES if path != INDEX}
    assert pages - set(_LINK.findall(INDEX.read_text())) == set()


@pytest.mark.parametrize(
    ("page", "generate"), [("reference/metrics.md", metrics.document), ("design/pipeline.md", flows.document)]
)
def test_generated_pages_are_up_to_date(page: str, generate: Callable[[], str]) -> None:
    assert (ROOT / "docs" / page).read_text() == generate(), "run 'make docs'"


def test_the_readme_s_table_and_chart_have_the_recorded_figures() -> None:
    summary = runpy.run_path(str(ROOT / "bench/frame/summary.py"))
    assert summary["README"].read_text() == summary["readme"](), "run 'make docs'"
    assert summary["CHART"].read_text() == summary["chart"](), "run 'make docs'"


def test_each_picture_is_shown_and_has_dark_colours() -> None:
    shown = {(page.parent / link).resolve() for page in DOCUMENTS for link in _LINK.findall(page.read_text())}
    for picture in ROOT.glob("docs/**/*.svg"):
        assert picture in shown
        assert "prefers-color-scheme: dark" in picture.read_text(), picture


def test_make_lists_each_kind_of_machines() -> None:
    kinds = re.findall(r"^#   KIND=(\w+)", (ROOT / "scripts/machines").read_text(), re.MULTILINE)
    (listed,) = re.findall(r"\(KIND=(.*): one kind\)", (ROOT / "Makefile").read_text())
    assert set(re.split(", | or ", listed)) == {"virtual", *kinds}


def test_the_page_of_flow_tables_has_every_table() -> None:
    sections = re.findall(r"^### (\w+)\n\nTable (\d+)\. ", flows.document(), re.MULTILINE)
    assert sorted(sections) == sorted((table.name, f"{table:d}") for table in Table)


@pytest.mark.ci
def test_pages_that_the_source_names_exist() -> None:
    folders = ("src", "docgen", "tests", "scripts", "packaging", "bench", "examples", "openstack/tests")
    files = [ROOT / "Makefile", *(path for folder in folders for path in (ROOT / folder).rglob("*"))]
    named = {
        (str(path.relative_to(ROOT)), page)
        for path in files
        if path.is_file() and path.suffix != ".pyc"
        for page in _PAGE.findall(path.read_text(errors="replace"))
    }
    assert len(named) > 50
    assert {(file, page) for file, page in named if not (ROOT / page).exists()} == set()


def test_each_section_that_the_machines_follow_has_commands() -> None:
    """`scripts/machines` finds its commands by headings, and would skip a renamed section in silence."""
    for page, patterns in _followed("follow|walk").items():
        for pattern in patterns:
            found = [text for heading, text in _sections(page) if re.match(pattern, heading)]
            assert found, f"{page} has no heading {pattern}"
            assert all("\n```sh " in text for text in found), f"{page} has no commands in {pattern}"


def test_the_new_user_s_pages_show_only_output_that_the_machines_compare() -> None:
    for page, patterns in _followed("walk").items():
        for heading, text in _sections(page):
            is_walked = re.match("|".join(patterns), heading)
            compared = re.findall(r"^```sh [^`]+```\n\n```text", text, re.MULTILINE) if is_walked else []
            assert len(re.findall("```(?:text|console)", text)) == len(compared), f"{page}: {heading}"


def test_the_readme_shows_only_lines_of_the_tutorial_that_the_trials_compare():
    tutorial = (ROOT / "docs/tutorial/shop.md").read_text().splitlines()
    (session,) = re.findall(r"```console\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)
    shown = session.splitlines()
    assert [line for line in shown if _PROMPT.sub("", line) not in tutorial] == []


def _followed(functions: str) -> dict[str, list[str]]:
    """Return the patterns of headings that the trials pass to these functions, by page."""
    trials = "".join(path.read_text() for path in ROOT.glob("tests/machines/*_trials.sh"))
    by_page: dict[str, list[str]] = {}
    for page, _, patterns in re.findall(rf"""\b(?:{functions}) (docs/\S+) (['"])(.+?)\2""", trials):
        by_page.setdefault(page, []).extend(patterns.split("|"))
    assert by_page
    return by_page


def _sections(page: str) -> list[tuple[str, str]]:
    """Return each heading of a page with its text. A comment in a block is no heading."""
    text = _CODE.sub(lambda block: block[0].replace("\n#", "\n #"), (ROOT / page).read_text())
    return re.findall(r"^(#+ [^\n]+)(.*?)(?=^#+ |\Z)", text, re.MULTILINE | re.DOTALL)


def _headings(document: Path) -> set[str]:
    titles = re.findall(r"^#+ (.+)$", _CODE.sub("", document.read_text()), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in titles}


def _commands(text: str) -> Iterator[list[str]]:
    """The arguments of every `plait …` in code, wherever in a shell line it stands."""
    lines = [line for block in _CODE.findall(text) for line in block.splitlines()]
    for line in (*lines, *_INLINE.findall(_CODE.sub("", text).replace("\n", " "))):
        # `$(…)` of a shell: what is inside is a line of its own.
        for part in re.split(r"\$\(|\)", _PROMPT.sub("", line)):
            yield from _commands_of(part)


def _commands_of(line: str) -> Iterator[list[str]]:
    try:
        words = shlex.split(line.replace('"', " "), comments=True)
    except ValueError:
        return
    for index, word in enumerate(words):
        if word == "plait" and (index == 0 or words[index - 1] in _BREAKS | {"--", "eval"}):
            rest = list(takewhile(lambda word: word not in _BREAKS, words[index + 1 :]))
            if rest and rest[0].isalpha():
                yield rest


def _resolve(words: list[str]) -> tuple[click.Command, list[str]]:
    """The command that the first words name; alternatives (`network|subnet`) count by their first."""
    command: click.Command = cli
    for index, word in enumerate(words):
        if not isinstance(command, click.Group) or (command.invoke_without_command and word.startswith("-")):
            return command, words[index:]
        named = command.get_command(click.Context(command), word.split("|")[0])
        if named is None:
            assert "…" in word or word == "…", f"there is no command 'plait {' '.join(words[: index + 1])}'"
            return command, []
        command = named
    return command, []


@pytest.mark.ci
def test_the_source_names_only_files_that_exist() -> None:
    """A docstring or comment names a file by the end of its path."""
    code = [
        path
        for folder in ("src", "docgen", "tests", "bench", "openstack")
        for path in ROOT.glob(f"{folder}/**/*.py")
    ]
    endings = {"/".join(path.parts[index:]) for path in code for index in range(len(path.parts))}
    # Files of cloud-init and of Nova.
    of_others = {"DataSourceEc2.py", "helpers/openstack.py", "nova/api/metadata/handler.py"}
    missing = {
        f"{path.relative_to(ROOT)}: {name}"
        for path in ROOT.glob("src/**/*.py")
        for name in re.findall(r"(?<![\w/.*{}<>-])\w[\w/]*\.py\b", path.read_text())
        if name not in endings and name not in of_others
    }
    assert not missing, "\n".join(sorted(missing))
