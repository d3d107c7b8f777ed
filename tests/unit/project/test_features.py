"""The list of features and their hooks."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

import plait
from plait import features
from plait.features import FEATURES, Hook, HookPath, Placed, merged

SOURCE = Path(plait.__file__).parent


def test_the_list_has_every_folder_with_exactly_the_hooks_that_it_implements() -> None:
    """A hook that is implemented and not listed would be ignored."""
    hooks = [each for each in vars(features).values() if isinstance(each, HookPath)]

    def implements(folder: Path, hook: HookPath) -> bool:
        module, _, name = hook.path.partition(":")
        file = folder / f"{module}.py"
        return file.exists() and bool(
            re.search(rf"^(async def |def )?{name}\b", file.read_text(), re.MULTILINE)
        )

    folders = (file.parent for file in SOURCE.glob("features/*/__init__.py"))
    found = {folder.name: {hook.path for hook in hooks if implements(folder, hook)} for folder in folders}
    assert found == {name: set() for name in found} | {
        feature.name: {hook.path for hook in feature.hooks} for feature in FEATURES
    }
    assert all(list(Hook(hook)) for hook in hooks)


def test_entries_for_one_place_of_a_table_keep_their_order() -> None:
    additions = [Placed("x", before="b"), Placed("z"), Placed("y", before="b")]
    assert merged("abc", additions, str) == tuple("axybcz")
    with pytest.raises(ValueError, match="'d'"):
        merged("abc", [Placed("x", before="d")], str)


FIRST_IMPORTS = """
import os, sys
import asyncio, click, msgspec, structlog
for module in sys.argv[1:]:
    if (child := os.fork()) == 0:
        __import__(module)
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0, module
"""


@pytest.mark.slow
def test_each_module_of_a_hook_can_be_imported_first() -> None:
    """The core uses some hooks while it is imported, and no analysis of imports sees such a cycle."""
    modules = {
        f"plait.features.{each.name}.{hook.path.split(':')[0]}" for each in FEATURES for hook in each.hooks
    }
    done = subprocess.run([sys.executable, "-c", FIRST_IMPORTS, *modules], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
