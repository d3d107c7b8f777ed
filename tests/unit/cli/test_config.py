"""`plait config show`."""

import pytest

from plait.cli.output import FORMS


def test_each_setting_has_its_value_and_source(plait, tmp_path, monkeypatch) -> None:
    file = tmp_path / "plait.toml"
    file.write_text('bridge = "br-x"\nlog_level = "error"\nproject = "red"\nvni_first = 5000\n')
    monkeypatch.setenv("PLAIT_LOG_LEVEL", "debug")
    rows = plait.ok("config", "show", "-p", "blue", "-o", "json").json
    found = {row["name"]: (row["value"], row["source"]) for row in rows}
    assert found["project"] == ("blue", "--project")
    assert found["log_level"] == ("debug", "$PLAIT_LOG_LEVEL")
    assert found["bridge"] == ("br-x", str(file))
    assert found["vni_first"] == (5000, str(file))
    assert found["log_format"] == ("text", "default")
    assert plait.ok("config", "show", "log-level", "log_format", "--changed", "-q").out == "log_level\n"


@pytest.mark.parametrize("form", FORMS)
def test_secrets_are_hidden(plait, tmp_path, monkeypatch, form) -> None:
    (tmp_path / "plait.toml").write_text('metadata_proxy_secret = "hunter2"\n')
    monkeypatch.setenv("PLAIT_STORE", "etcd://root:hunter2@127.0.0.1:2379")
    monkeypatch.setenv("PLAIT_TOKEN", "hunter2")
    text = plait.ok("config", "show", "-o", form).out
    assert "metadata_proxy_secret" in text
    assert "hunter2" not in text


def test_a_wrong_setting_is_refused(refused, tmp_path) -> None:
    refused("config", "show", "brigde", says="did you mean 'bridge'?")
    (tmp_path / "plait.toml").write_text("metadata_proxy_secret = 123456\n")
    refused("config", "show", says="metadata_proxy_secret = *** (in ")
