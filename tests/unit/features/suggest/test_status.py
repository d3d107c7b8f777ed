"""`plait status` shows the groups whose containers an agent leaves unfiltered."""

from plait.model.codec import encode
from plait.model.entities import LiveHost
from plait.model.policy import GROUPS_CONTAINERS
from plait.store import keys
from plait.store.api import Put


def test_status_names_a_group_with_containers_while_an_older_agent_runs(plait) -> None:
    plait.ok("group", "create", "db", "--container", "shop/db")
    plait.ok("group", "create", "plain")
    for abilities, groups in (((), ["db"]), ((GROUPS_CONTAINERS,), [])):
        plait.put(Put(keys.host("h9"), encode(LiveHost(name="h9", vtep="192.0.2.9", abilities=abilities))))
        problems = plait("status", "-o", "json").json["problems"]
        assert [each["name"] for each in problems if each["kind"] == "group"] == groups
        assert ("unfiltered on 1 host (h9)" in plait("status").out) == bool(groups)
