"""The map in a package's docstring names each of its modules and folders, and nothing else."""

import ast
import re
from pathlib import Path

import pytest

SOURCE = Path(__file__).parents[3] / "src" / "plait"


@pytest.mark.parametrize("package", ["apps", "frontends", "net"])
def test_the_map_of_a_package_names_each_module_once(package: str) -> None:
    folder = SOURCE / package
    docstring = ast.get_docstring(ast.parse((folder / "__init__.py").read_text()), clean=False) or ""
    modules = [path.stem for path in folder.glob("*.py") if path.stem != "__init__"]
    folders = [f"{path.parent.name}/" for path in folder.glob("*/__init__.py")]
    assert sorted(re.findall(r"^    (\w+/?)  ", docstring, re.MULTILINE)) == sorted(modules + folders)
