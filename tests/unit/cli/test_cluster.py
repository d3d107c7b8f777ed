"""`plait cluster` on machines that are none of a cluster's."""

from functools import partial

import pytest

from plait.cluster import files
from plait.store import keys
from plait.store.api import Put

TOKEN = f"plait-1-{'a' * 52}-{'b' * 26}-192.0.2.1:7950"


@pytest.fixture(autouse=True)
def no_member(tmp_path, monkeypatch) -> None:
    """Whatever this machine is a member of, no test may leave it."""
    monkeypatch.setattr(files, "Files", partial(files.Files, tmp_path / "etc"))


def test_a_store_without_a_cluster_says_how_to_make_one(plait) -> None:
    done = plait("cluster", "status")
    assert (done.code, done.out.split()[0]) == (0, "NAME")
    assert "'plait cluster init'" in done.err


@pytest.mark.parametrize(
    ("command", "says"),
    [
        (("join", TOKEN.replace("plait-1", "plait-2")), "this is not a join token"),
        (("promote", TOKEN), "this host is not a member of a cluster"),
        (("leave",), "this host is not a member of a cluster"),
        (("demote",), "this host is not a manager"),
        (("token",), "this host is not a manager"),
        (("replace-authority",), "this host is not a manager"),
    ],
)
def test_commands_for_members_say_what_comes_first(refused, command: tuple[str, ...], says: str) -> None:
    refused("cluster", *command, says=says)


def test_a_token_lasts_for_a_time_with_a_unit(refused) -> None:
    refused(
        "cluster",
        "token",
        "--lasts",
        "soon",
        code=2,
        says="'soon' is not a duration: write it like 30m, 12h or 7d",
    )


@pytest.mark.parametrize("flags", [(), ("--force",)])
def test_a_host_whose_join_ended_before_its_agent_ran_can_be_deleted(plait, flags: tuple[str, ...]) -> None:
    plait.put(Put(keys.admitted("h2"), b"{}"))
    plait.ok("host", "delete", "h2", *flags)
    assert keys.admitted("h2") not in plait.stored()
    assert "is not known" in plait("host", "delete", "h2", *flags).err
