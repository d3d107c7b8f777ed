"""A deployment without a script fails if one of its containers does."""

from typing import Any

import pytest
from tests.unit.ansible.collection import release


def container(status: str, code: int = 0, health: str = "", started: int = 0, **labels: str) -> Any:
    state = {"Status": status, "Running": status != "exited", "ExitCode": code, "StartedAt": str(started)}
    labels = {"project": "blog", "service": "app", "oneoff": "False"} | labels
    return {
        "Id": "1",
        "Name": "/app",
        "State": state | ({"Health": {"Status": health}} if health else {}),
        "Config": {"Labels": {f"com.docker.compose.{key}": value for key, value in labels.items()}},
    }


RUNNING, STARTING = container("running"), container("running", health="starting")


@pytest.mark.parametrize(
    ("states", "fault"),
    [
        ([RUNNING], None),
        ([RUNNING, container("exited", health="starting")], None),
        ([RUNNING] * 3 + [container("exited", 2)], "has exited with status 2"),
        ([RUNNING, container("restarting", 3)], "keeps restarting"),
        ([container("running", started=second // 3) for second in range(60)], "keeps restarting"),
        ([container("restarting", 3)] * 10 + [container("running", started=1)], None),
        ([STARTING] * 40 + [container("running", health="unhealthy")], "is unhealthy"),
        ([STARTING] * 40 + [container("running", health="healthy")], None),
    ],
)
def test_a_container_has_to_become_steady(states: list, fault: str | None) -> None:
    looks = enumerate([state] for state in [*states, *[states[-1]] * 60])
    assert release.await_steady(looks).get("app") == fault
    assert next(looks, None), "it has not stopped waiting"


def test_only_the_deployment_s_containers_count() -> None:
    labels = ({"project": "shop"}, {"service": "gone"}, {"oneoff": "True"})
    others = [container("exited", 1, **label) for label in labels]
    assert release.deployed([RUNNING, *others], "blog", ["app"]) == [RUNNING]
