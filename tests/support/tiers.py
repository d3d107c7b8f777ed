"""A plugin for pytest: slow tests and most seeds run only with `--slow`, and not in `make ci`."""

import gc
import math

import pytest

_is_full = False


def sized(full: int, *, quick: int | None = None) -> int:
    """Return the number of seeds, examples or rounds: `full` with `--slow`, else `quick` or a fifth."""
    return full if _is_full else quick or math.ceil(full / 5)


def flaky(reason: str) -> pytest.MarkDecorator:
    """Mark a test that measures real time, and so can fail on a busy machine. It is retried once, and listed.

    A failed check at the end of a shared lab is never retried, because the retry would get a fresh lab.
    Failures of several teardowns arrive as a group.
    """
    return pytest.mark.flaky(reruns=1, reason=reason, rerun_except=["^FinalFailure", "ExceptionGroup"])


class FinalFailure(AssertionError):
    """A failure of a shared fixture, which pytest reports for whichever test happens to be the last."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--slow", action="store_true", help="also run the tests marked `slow`, and all seeds")


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Read the option before any conftest is imported, because modules call `sized` at their import."""
    global _is_full
    _is_full = early_config.known_args_namespace.slow


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "slow: runs only by name, or with `--slow` as in `make test-all`")
    config.addinivalue_line("markers", "flaky: is retried once; set by `tests.support.tiers.flaky`")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not _is_full:
        config.hook.pytest_deselected(items=[item for item in items if not _is_quick_or_named(item)])
        items[:] = filter(_is_quick_or_named, items)


def _is_quick_or_named(item: pytest.Item) -> bool:
    """A slow test also runs if the command line names it, as `make gate` does."""
    names = {item.nodeid, item.nodeid.partition("[")[0]}
    return not item.get_closest_marker("slow") or not names.isdisjoint(item.config.args)


def pytest_collection_finish() -> None:
    """Keep the garbage collector from searching thousands of modules and tests again and again."""
    gc.freeze()
