"""The map in a package's docstring names each of its modules and folders, and nothing else."""

import ast
import re
from pathlib import Path

import pytest

SOURCE = Path(__file__).parents[3] / "src" / "plait"
MAPPED = ("apps", "cli", "frontends", "frontends/podman", "model", "net", "runtime")


@pytest.mark.parametrize("package", MAPPED)
def test_the_map_of_a_package_names_each_module_once(package: str) -> None:
    folder = SOURCE / package
    docstring = ast.get_docstring(ast.parse((folder / "__init__.py").read_text()), clean=False) or ""
    modules = [path.stem for path in folder.glob("*.py") if path.stem != "__init__"]
    folders = [f"{path.parent.name}/" for path in folder.glob("*/__init__.py")]
    assert sorted(re.findall(r"^(?:    )?(\w+/?)  ", docstring, re.MULTILINE)) == sorted(modules + folders)


def test_the_architecture_page_names_the_job_of_each_part_of_the_package() -> None:
    page = (SOURCE.parents[1] / "docs/architecture.md").read_text().partition("| packages | job |")[2]
    named = re.findall(r"`(\w+)`", " ".join(re.findall(r"^\| ([^|]+) \| [^|]+ \|$", page, re.MULTILINE)))
    folders = [path.parent.name for path in SOURCE.glob("*/__init__.py")]
    # The only modules at the top are the compiler and the interface of plugins.
    assert sorted(path.stem for path in SOURCE.glob("*.py")) == ["__init__", "compile", "plugin"]
    assert sorted(named) == sorted([*folders, "compile", "plugin"])
