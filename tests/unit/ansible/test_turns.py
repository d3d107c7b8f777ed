"""A host is deployed by its present state, and Plait's judge follows each deployment."""

from typing import Any

import pytest
from tests.unit.ansible.collection import turns

DEPLOY, START, JUDGE = (f"plait docker deploy{flag}" for flag in ("", " --no-verify", " --verify-only"))
MODES = {"web": "server", "init": "job", "debug": "optional", "report": "job"}
CONFIG = {"name": "shop", "services": dict.fromkeys(("web", "init", "debug", "db")), "jobs": {"report": {}}}


def container(service: str, status: str = "running", code: int = 0, image: str = "a", **labels: str) -> Any:
    labels = {"project": "shop", "service": service, "config-hash": "1"} | labels
    running = {"Running": status in ("running", "restarting"), "Restarting": status == "restarting"}
    return {
        "Id": service,
        "Image": image,
        "Config": {"Labels": {f"com.docker.compose.{name}": value for name, value in labels.items()}},
        "State": {"Status": status, "ExitCode": code, **running},
    }


WEB, INIT = container("web"), container("init", "exited")


def turn(*present: Any, script: str = "", has_changes: bool = False, record: Any = (), **params: Any) -> Any:
    release = turns.Release(CONFIG, MODES, script, params.pop("remove_orphans", False))
    record = {"deployed": release.fingerprint([WEB, INIT]), **dict(record)}
    params = {"step": "deploy", "is_first": False, "is_new": False, "force": False} | params
    return turns.plan_turn(release, present, record, params, has_changes=has_changes)


@pytest.mark.parametrize(
    "other",
    [
        container("web"),
        container("debug", "exited", 137),
        container("report", "exited", 1),
        container("orphan"),
        container("web", image="b", oneoff="True"),
        container("web", image="b", project="blog"),
    ],
)
@pytest.mark.parametrize("script", ["", "sh deploy.sh"])
def test_an_unchanged_host_is_not_deployed(other: Any, script: str) -> None:
    unchanged = turn(WEB, INIT, other, script=script)
    assert (unchanged.is_due, unchanged.commands) == (False, [])


@pytest.mark.parametrize(
    "present",
    [
        [],
        [INIT],
        [container("web", "exited"), INIT],
        [container("web", "restarting", 1), INIT],
        [WEB, container("init", "exited", 1)],
        [container("web", image="by-hand"), INIT],
        [container("web", **{"config-hash": "2"}), INIT],
    ],
)
def test_a_host_is_deployed_if_its_containers_differ(present: list) -> None:
    assert turn(*present).commands == [DEPLOY]


@pytest.mark.parametrize(
    "reason",
    [
        {"has_changes": True},
        {"force": True},
        {"is_new": True},
        {"record": {"deployed": ""}},
        {"remove_orphans": True},
    ],
)
def test_a_failed_release_stops_at_its_first_host(reason: dict) -> None:
    release = turn(WEB, INIT, container("orphan"), **reason)
    assert (release.commands, release.is_waiting) == ([DEPLOY], False)


def test_plait_s_judge_follows_a_script() -> None:
    assert turn(script="sh deploy.sh").commands == ["sh deploy.sh", JUDGE]


@pytest.mark.parametrize("first", [{"is_first": True}, {"record": {"is_first": True}}])
@pytest.mark.parametrize(("script", "command"), [("", START), ("sh deploy.sh", "sh deploy.sh")])
def test_a_first_deployment_is_judged_after_all_hosts_have_started(
    first: dict, script: str, command: str
) -> None:
    start = turn(script=script, **first)
    assert (start.commands, start.is_waiting) == ([command], True)
    finish = turn(WEB, INIT, script=script, step="finish", is_new=True, **first)
    assert (finish.commands, finish.is_waiting) == ([JUDGE], False)


def test_a_first_deployment_starts_again_what_has_lacked_a_later_host() -> None:
    finish = turn(container("web", "restarting", 1), INIT, is_first=True, step="finish")
    assert finish.commands == ["docker restart web || true", DEPLOY]


def test_the_containers_of_an_unfinished_first_deployment_are_no_older_version() -> None:
    assert turns.is_serving("shop", [WEB], {})
    assert not turns.is_serving("shop", [WEB], {"is_first": True})
    assert not turns.is_serving("shop", [INIT, container("web", project="blog")], {})


def is_in_place(*users: Any, is_writable: bool = True, script_text: str = "", other: str = "no-data") -> bool:
    bind = {"Type": "bind", "Source": "/shop/web.conf", "RW": is_writable}
    present = [user | {"Id": number, "Mounts": [bind]} for number, user in enumerate(users)]
    mounts = [{"service": "web", "kind": "data", "host_path": "/shop/web.conf"}]
    mounts += [{"service": "web", "kind": other, "host_path": "/shop/files"}]
    release = turns.Release(CONFIG, MODES, script_text and "sh deploy.sh", False)
    return bool(
        turns.updated_in_place(release, present, mounts, settings=["/shop/web.conf"], script_text=script_text)
    )


def test_a_mounted_file_is_replaced_only_if_plait_restarts_all_its_containers() -> None:
    assert not is_in_place(WEB)
    assert not is_in_place(WEB, script_text="exec plait docker deploy")
    assert is_in_place(WEB, script_text="docker compose up -d")
    assert is_in_place(WEB, other="data")
    assert is_in_place(WEB, is_writable=False)
    assert is_in_place(WEB, container("debug"))
    assert is_in_place(WEB, container("web", project="blog"))
