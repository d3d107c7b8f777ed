"""Builds the manual as a web site with search, in build/docs/site or FOLDER/site. `make site` runs this.

The pages are the Markdown of docs/, and the menu follows their index. A file outside docs/ that a page links
to becomes a page, too, so that the site needs no repository beside it. A broken link fails the build.
The search covers only the pages of the menu.
"""

import os
import re
import shutil
import subprocess
import sys
from functools import cache
from pathlib import Path

import yaml

ROOT = Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"
BUILD = Path(sys.argv[1]).resolve() if sys.argv[1:] else ROOT / "build/docs"
INDEX, PAGES = DOCS / "README.md", BUILD / "pages"

_LINK = re.compile(r"(?<=\]\()(?!\w+:)[^)#\s]+")
_ENTRY = re.compile(r"^(?:-|\d+\.) \[(.+?)\]\((.+?)\)", re.MULTILINE)
_UNSEARCHED = "---\nsearch:\n  exclude: true\n---\n"
_IMAGES = (".png", ".svg")
_STYLE = """
@media (min-width: 76.25em) { .md-nav--primary .md-nav__link { margin-block: 0; padding-block: 0.2rem } }
"""
"""Closer lines, so that the Guide's menu fits one screen."""
_SETTINGS = {
    "site_name": "Plait",
    "docs_dir": PAGES.name,
    "extra_css": ["style.css"],
    "theme": {
        "font": False,  # It would come from another server.
        "features": [
            "content.code.copy",
            "navigation.footer",
            "navigation.sections",
            "navigation.tabs",
            "search.highlight",
        ],
        "palette": [
            {"media": "(prefers-color-scheme)"},  # Follow the system at each visit, as the pictures do.
            {"media": "(prefers-color-scheme: light)", "scheme": "default"},
            {"media": "(prefers-color-scheme: dark)", "scheme": "slate"},
        ],
    },
    "markdown_extensions": [
        "tables",
        "pymdownx.highlight",
        "pymdownx.superfences",
        {"toc": {"permalink": True}},
    ],
}

Menu = list[dict[str, "str | Menu"]]


def page_of(file: Path) -> Path:
    """Return the place of a file among the site's sources."""
    page = PAGES / (
        file.relative_to(DOCS) if file.is_relative_to(DOCS) else "source" / file.relative_to(ROOT)
    )
    page = Path(str(page).replace("/source/.", "/source/"))  # The generator skips hidden folders.
    return page if file.suffix in (".md", *_IMAGES) else page.with_name(f"{page.name}.md")


def copy(file: Path) -> None:
    """Copy a file and all that it links to. Raises OSError for a missing one."""
    if (page := page_of(file)).exists():
        return
    page.parent.mkdir(parents=True, exist_ok=True)
    page.touch()

    def relink(link: re.Match[str]) -> str:
        copy(target := (file.parent / link[0]).resolve())
        return os.path.relpath(page_of(target), page.parent)

    if file.suffix in _IMAGES:
        shutil.copyfile(file, page)
    elif file.suffix == ".md":
        head = "" if file in _listed() else _UNSEARCHED
        page.write_text(head + _for_python_markdown(_LINK.sub(relink, file.read_text())))
    else:
        text = "\n".join(sorted(os.listdir(file))) if file.is_dir() else file.read_text()
        head = f"{_UNSEARCHED}# `{file.relative_to(ROOT)}`"
        page.write_text(f"{head}\n\n`````{file.suffix[1:]}\n{text}\n`````\n")


def _for_python_markdown(text: str) -> str:
    """Turn the host or file of a block into its title, and indent the blocks of list items by four spaces."""
    lines, indent, is_code = [], 0, False
    for line in re.sub(r"(```\w+) (.+)", r'\1 title="\2"', text).splitlines():
        if not is_code:
            indent = len(line) - len(line.lstrip())
        is_code ^= line.lstrip().startswith("```")
        # In a table, CommonMark needs a backslash before a bar even in code.
        plain = re.sub("`.*?`", lambda code: code[0].replace(r"\|", "|"), line) if line[:1] == "|" else line
        lines.append(" " * (-indent % 4) + plain)
    return "\n".join(lines)


def menu() -> Menu:
    """Return a tab for each section of the index, with an entry for the first link of each list item."""
    tabs: Menu = []
    for section in INDEX.read_text().split("\n## ")[1:]:
        loose, *groups = section.split("\n### ")
        entries: Menu = [] if tabs else [{"Overview": INDEX.name}]
        entries += _entries(loose)
        entries += ({group.partition("\n")[0]: _entries(group)} for group in groups)
        tabs.append({section.partition("\n")[0]: entries})
    return tabs


def _entries(text: str) -> Menu:
    return [
        {label: str(page_of((DOCS / link).resolve()).relative_to(PAGES))}
        for label, link in _ENTRY.findall(text)
    ]


@cache
def _listed() -> set[Path]:
    return {(DOCS / link).resolve() for _, link in _ENTRY.findall(INDEX.read_text())}


def main() -> int:
    for made in (PAGES, BUILD / "site", BUILD / ".cache"):
        shutil.rmtree(made, ignore_errors=True)
    copy(INDEX)
    (PAGES / "style.css").write_text(_STYLE)
    (BUILD / "mkdocs.yml").write_text(yaml.safe_dump({**_SETTINGS, "nav": menu()}))
    return subprocess.call([sys.executable, "-m", "zensical", "build", "--strict"], cwd=BUILD)


if __name__ == "__main__":
    sys.exit(main())
