"""The terms of `plait cluster token`."""

from types import SimpleNamespace

import pytest

from plait.cli.cluster import managers


@pytest.mark.parametrize(
    ("options", "terms"),
    [
        ("", (86400, None)),
        ("--uses 3 --lasts 30m", (1800, 3)),
        ("--lasts 1h30m", (5400, None)),
        ("--manager", (3600, 1)),
        ("--manager --uses 2", (3600, 2)),
        ("--manager --lasts 1d", (86400, 1)),
    ],
)
def test_only_a_manager_s_token_is_for_one_use_and_one_hour(plait, monkeypatch, options, terms):
    invited, manager = {}, SimpleNamespace(etcd_addresses=("192.0.2.1",))
    monkeypatch.setattr(managers, "manager_files", lambda: SimpleNamespace(read=lambda: manager))
    monkeypatch.setattr(managers, "invite", lambda session, addresses, **given: invited.update(given))
    plait("cluster", "token", *options.split())
    assert (invited["lasts_s"], invited["uses"]) == terms
