"""Ansible's block in plait.toml."""

import tomllib

import pytest
from tests.unit.ansible.collection import options_file, variables

from plait.agent.options.config import Config
from plait.agent.options.option import declared

BY_HAND = '# mine\nlog_format = "json"\ntransports = [\n  "geneve",\n]'


def test_the_block_is_replaced_and_the_operator_s_lines_stay() -> None:
    options = {"log_format": "json", "dns_upstreams": ["9.9.9.9"], "remote_logs": True, "bridge": 'a"\n'}
    text = options_file.with_options(BY_HAND, options)
    assert tomllib.loads(text) == {**options, "transports": ["geneve"]}
    assert options_file.with_options(text, options) == text
    assert options_file.with_options(text, {}) == BY_HAND


def test_a_host_refuses_the_labels_of_images_until_that_is_its_default() -> None:
    text = options_file.with_options("", refusing := {"image_labels": "refuse"})
    kept = [options_file.kept(*host) for host in ((text, "0.5.0"), (text, "0.6.0"), ("", "0.5.0"))]
    assert kept == [refusing, {}, {}]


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
        options_file.with_options(BY_HAND, options, of_cluster=["docker"])


def test_ansible_masks_only_the_secrets_and_the_keys_among_the_options() -> None:
    options = variables.by_secrecy({entry.name: "value" for entry in declared(Config)})
    assert set(options["secret"]) == {*options_file.SECRETS, "tls_key"}


@pytest.mark.parametrize(
    "options", [{"metadata_proxy": "http://nova:hush@h1:8775"}, {"metrics_password": "hush"}]
)
def test_a_url_s_password_and_a_misnamed_secret_are_masked(options: dict[str, str]) -> None:
    assert variables.by_secrecy(options | {"a": "b"}) == {"secret": options, "plain": {"a": "b"}}
    assert "hush" not in options_file.shown(options_file.with_options("", options))


def test_the_diff_has_none_of_the_agent_s_secrets() -> None:
    secrets = {entry.name: "hush" for entry in declared(Config) if entry.option.is_secret}
    assert set(secrets) == set(options_file.SECRETS)
    shown = options_file.shown(options_file.with_options('x = "hush"', secrets | {"a": "b"}))
    assert 'a = "b"' in shown
    assert "hush" not in shown
