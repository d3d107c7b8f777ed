"""A store that refuses the TLS handshake runs, so an answer from the agent must not advise a recovery."""

import pytest

from plait.diagnose.agent_view import CLUSTER_RECOVERY, AgentView, ViewStore

NOT_YET_VALID = "etcd can't be reached (192.0.2.11:7954: its certificate or the CA is not valid yet)"
REFUSED = "etcd can't be reached (192.0.2.11:7954: connection refused)"


def view_after(of_agent: str, of_command: str) -> AgentView:
    view = AgentView(host="h2", reason=of_agent, since=0.0, is_cluster=True, newest_copy="h3")
    return view.after_failure(of_command)


@pytest.mark.parametrize("of_agent", [NOT_YET_VALID, REFUSED])
async def test_a_certificate_error_keeps_its_reason_and_its_remedy(of_agent: str) -> None:
    view = view_after(of_agent, NOT_YET_VALID)
    for line in (view.warning, *await ViewStore(view).problems()):
        assert f"{NOT_YET_VALID}: check both clocks" in line
        assert "recover" not in line


@pytest.mark.parametrize("of_agent", [NOT_YET_VALID, REFUSED])
def test_managers_that_have_stopped_get_the_remedy_for_lost_ones(of_agent: str) -> None:
    assert view_after(of_agent, REFUSED).remedy.startswith(CLUSTER_RECOVERY)
