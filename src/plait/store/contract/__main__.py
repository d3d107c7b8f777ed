"""Run the contract's tests against the store at a URL."""

import asyncio
import os
import sys
from importlib.util import find_spec
from pathlib import Path

from plait.store import keys
from plait.store.api import StoreError
from plait.store.open import open_store


async def _refuse_used(url: str) -> None:
    store = open_store(url)
    try:
        if (await store.first(keys.ROOT, 1)).items:
            raise StoreError(
                "this store has a cluster's records, and the tests compact it", "name an empty one"
            )
    finally:
        await store.close()


def main(arguments: list[str]) -> int | str:
    """Return pytest's exit status, or the line that explains why it was not started."""
    if not arguments or arguments[0].startswith("-"):
        return "usage: python -m plait.store.contract URL [pytest's options]"
    if not find_spec("pytest_asyncio"):
        return "the tests need pytest and pytest-asyncio: pip install 'plait[contract]'"
    import pytest

    url, *options = arguments
    try:
        asyncio.run(_refuse_used(url))
    except StoreError as error:
        return str(error)
    os.environ["PLAIT_CONTRACT_URL"] = url
    return int(pytest.main([str(Path(__file__).parent), *options]))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
