"""Ansible's block in plait.toml."""

import tomllib

import pytest
from tests.unit.ansible.collection import options_file

from plait.agent.options.config import Config
from plait.agent.options.option import declared

BY_HAND = '# mine\nlog_format = "json"\ntransports = [\n  "geneve",\n]'


def test_the_block_is_replaced_and_the_operator_s_lines_stay() -> None:
    options = {"log_format": "json", "dns_upstreams": ["9.9.9.9"], "remote_logs": True, "bridge": 'a"\n'}
    text = options_file.with_options(BY_HAND, options, checklist=True)
    assert tomllib.loads(text) == {**options, "transports": ["geneve"], "image_labels": "refuse"}
    assert options_file.has_checklist(text)
    assert options_file.with_options(text, options, checklist=True) == text
    assert options_file.with_options(text, {}, checklist=False) == BY_HAND


@pytest.mark.parametrize(
    ("text", "options"), [('image_labels = "trust"', {}), ("", {"image_labels": "trust"})]
)
def test_the_checklist_yields_to_the_operator(text: str, options: dict) -> None:
    assert tomllib.loads(options_file.with_options(text, options, checklist=True)) == {
        "image_labels": "trust"
    }


@pytest.mark.parametrize(
    ("options", "refusal"),
    [
        ({"log_format": "text"}, "has another value for log_format"),
        ({"store": "redis://"}, "'plait cluster' sets the option store"),
        ({"docker": False}, "'plait cluster' sets the option docker"),
        ({"log level": "debug"}, "no valid 'log level'"),
        ({"log_level": None}, "no valid 'log_level'"),
    ],
)
def test_an_option_with_another_owner_or_form_is_refused(options: dict, refusal: str) -> None:
    with pytest.raises(ValueError, match=refusal):
        options_file.with_options(BY_HAND, options, checklist=False, of_cluster=["docker"])


def test_the_diff_has_none_of_the_agent_s_secrets() -> None:
    secrets = {entry.name: "hush" for entry in declared(Config) if entry.option.is_secret}
    assert set(secrets) == set(options_file.SECRETS)
    shown = options_file.shown(options_file.with_options('x = "hush"', secrets | {"a": "b"}, checklist=False))
    assert 'a = "b"' in shown
    assert "hush" not in shown
