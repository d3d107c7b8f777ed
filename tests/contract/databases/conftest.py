"""Servers of a test's own. `make databases` runs these tests with all; `make ci` runs `quick` ones."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from tests.support.daemons.databases import Deployment

from ..chosen import BESIDES_ETCD, CHOSEN, QUICK


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Run each test with the chosen kinds of database that its mark `databases` allows.

    etcd needs `etcd=True` there, because `test_store_etcd*.py` test most of its faults.
    """
    mark = metafunc.definition.get_closest_marker("databases") or pytest.mark.databases.mark
    chosen = CHOSEN or (QUICK if mark.kwargs.get("quick") else [])
    allowed = [*(mark.args or BESIDES_ETCD or QUICK), *(["etcd"] if mark.kwargs.get("etcd") else [])]
    kinds = [kind for kind in chosen if kind in allowed]
    skipped = pytest.param("none", marks=pytest.mark.skip(reason="`make databases` runs it"))
    metafunc.parametrize("kind", kinds or [skipped])


@pytest.fixture
def deploy(kind: str, tmp_path: Path) -> Iterator[Callable[..., Deployment]]:
    with ExitStack() as running:
        yield lambda **options: running.enter_context(Deployment(kind, tmp_path, **options))


@pytest.fixture
def database(deploy: Callable[..., Deployment]) -> Deployment:
    return deploy()


@pytest.fixture
def store_url(database: Deployment) -> str:
    return database.url
