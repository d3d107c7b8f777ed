"""Builds the manual as a web site with search, in build/docs/site. `make site` runs this.

The pages are the Markdown of docs/, and the menu follows their index. A file outside docs/ that a page links
to becomes a page, too, so that the site needs no repository beside it. A broken link fails the build.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import yaml

ROOT = Path(__file__).resolve().parents[1]
DOCS, BUILD = ROOT / "docs", ROOT / "build/docs"
INDEX, PAGES = DOCS / "README.md", BUILD / "pages"

_LINK = re.compile(r"(?<=\]\()(?!\w+:)[^)#\s]+")
_IMAGES = (".png", ".svg")
_SETTINGS = {
    "site_name": "Plait",
    "docs_dir": PAGES.name,
    "theme": {
        "font": False,  # It would come from another server.
        "features": ["content.code.copy", "navigation.footer", "navigation.sections", "search.highlight"],
        "palette": [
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

Menu = list["str | dict[str, Menu]"]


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
        page.write_text(_for_python_markdown(_LINK.sub(relink, file.read_text())))
    else:
        text = "\n".join(sorted(os.listdir(file))) if file.is_dir() else file.read_text()
        head = f"---\nsearch:\n  exclude: true\n---\n# `{file.relative_to(ROOT)}`"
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
    """Return the index's pages below its headings, and below the heads of its tables."""
    sections: Menu = [INDEX.name]
    for section in INDEX.read_text().split("\n## ")[1:]:
        loose, *tables = re.split(r"\n\| (?=.* \| \|\n\|---)", section)
        groups: Menu = [{table.partition(" |")[0].capitalize(): _linked(table)} for table in tables]
        sections.append({section.partition("\n")[0]: _linked(loose) + groups})
    return sections


def _linked(text: str) -> Menu:
    pages = (page_of((DOCS / link).resolve()) for link in dict.fromkeys(_LINK.findall(text)))
    return [str(page.relative_to(PAGES)) for page in pages]


def main() -> int:
    shutil.rmtree(BUILD, ignore_errors=True)
    copy(INDEX)
    (BUILD / "mkdocs.yml").write_text(yaml.safe_dump({**_SETTINGS, "nav": menu()}))
    return subprocess.call([sys.executable, "-m", "zensical", "build", "--strict"], cwd=BUILD)


if __name__ == "__main__":
    sys.exit(main())
