from collections.abc import Iterator

import pytest

from tests.judge import judge as judges
from tests.judge.judge import Judge


@pytest.fixture(scope="session")
def judge() -> Iterator[Judge]:
    with judges.running() as both:
        yield both
