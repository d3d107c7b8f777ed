import asyncio
import json
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import pytest

from plait.cli.main import run
from plait.intent import audit
from plait.store.api import Item, Write
from plait.store.open import open_store

_RULE_EFFECT = re.compile(r"^rule \S+ of \S+ (allows|denies) .*\n", re.MULTILINE)
"""The only line on standard error that is neither a warning nor an error: that of `rule add`."""


class Answer:
    """The result of a command."""

    def __init__(self, code: int, out: str, err: str) -> None:
        self.code = code
        self.out = out
        self.err = err

    @property
    def json(self) -> Any:
        return json.loads(self.out)


class Cli:
    """`plait` on a store of its own, in this process."""

    def __init__(self, file: Path, capture: pytest.CaptureFixture[str]) -> None:
        self.file = file
        self.url = f"sqlite://{file}"
        self._capture = capture

    def __call__(self, *args: str) -> Answer:
        self._capture.readouterr()
        code = run(args)
        return Answer(code, *self._capture.readouterr())

    def ok(self, *args: str) -> Answer:
        """A command that must succeed."""
        answer = self(*args)
        assert (answer.code, _RULE_EFFECT.sub("", answer.err)) == (0, "")
        return answer

    def replaces(self, *args: str) -> None:
        """A `set` command that must succeed, and name the items that it removed from lists."""
        answer = self(*args)
        assert answer.code == 0
        assert {" no longer has " in line for line in answer.err.splitlines()} == {True}

    def stored(self) -> Mapping[str, Item]:
        """All that is in the store."""

        async def look() -> Mapping[str, Item]:
            store = open_store(self.url)
            try:
                return (await store.snapshot("")).items
            finally:
                await store.close()

        return asyncio.run(look())

    def put(self, *writes: Write) -> None:
        """Commit records as an agent would."""

        async def commit() -> None:
            store = open_store(self.url)
            await store.commit((), writes)
            await store.close()

        asyncio.run(commit())

    def audit(self) -> list[str]:
        async def look() -> list[str]:
            store = open_store(self.url)
            try:
                return await audit(store)
            finally:
                await store.close()

        return asyncio.run(look())


@pytest.fixture
def plait(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Cli:
    cli = Cli(tmp_path / "plait.db", capsys)
    (tmp_path / "plait.toml").touch()
    monkeypatch.setenv("PLAIT_STORE", cli.url)
    monkeypatch.setenv("PLAIT_CONFIG", str(tmp_path / "plait.toml"))
    # No agent runs here, so a port that is not up stays so.
    monkeypatch.setattr("plait.diagnose.status.SETTLE_S", 0.01)
    cli.put()
    return cli


@pytest.fixture
def refused(plait: Cli) -> Callable[..., None]:
    """Assert that a command fails with one line on standard error, the exit code, and the store as before."""

    def check(*args: str, code: int = 1, says: str) -> None:
        before = plait.stored()
        answer = plait(*args)
        assert answer.code == code
        assert answer.out == ""
        assert answer.err.startswith("plait: ")
        assert answer.err.count("\n") == 1
        assert says in answer.err
        assert plait.stored() == before

    return check
