"""The values of an env file are masked, and Plait's lines are no change of it."""

import json

import pytest
from tests.support.compose import PROGRAM, needs_compose
from tests.unit.ansible.collection import env_files

from plait.docker.compose.client import Compose

FILES = [
    "A=hush-hush\n",
    "export A = hush-hush # a comment\r\nB=second\r\n",
    'A="hush \\"quoted\\" hush"\r\n',
    "A='hush \\' #hush'",
    'A="hush\\nsecond"',
    'A="hush\nsecond"\n',
    "A=hush$$hush",
    "B=second\nA=hush${B}hush",
    "A: hush",
    "A=hüsh",
    'B="second" A="hush"',
]


@pytest.mark.parametrize("text", FILES)
@needs_compose
@pytest.mark.ci
def test_each_value_that_compose_reads_is_masked(text: str, tmp_path) -> None:
    (tmp_path / ".env").write_text(text)
    (tmp_path / "compose.yaml").write_text("{name: a, services: {a: {image: lab, env_file: .env}}}")
    values = Compose((PROGRAM,), tmp_path).config().services["a"].environment
    assert "A" in values
    for value in (printed.replace("$$", "$") for printed in values.values()):
        for printed in (value, json.dumps(value)[1:-1]):
            shown = env_files.masked(f"<{printed}>", [text])
            assert set(shown) <= set("<*>"), shown


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('A="hush hush', 'unterminated quoted value "hush hush'),
        ("A=pass$hush", 'The "hush" variable is not set'),
        ("hush hush!", 'unexpected character in variable name "hush hush!"'),
        ("A=hush/x", "postgresql://shop:hush%2Fx@db"),
    ],
)
def test_an_error_does_not_quote_a_value(text: str, message: str) -> None:
    assert "hush" not in env_files.masked(message, [text])


def test_a_short_value_is_masked_only_as_a_word() -> None:
    shown = env_files.masked("shop-api-1 at 10.1.0.1 has DEBUG=1.", ["DEBUG=1\nEMPTY=\n"])
    assert shown == "shop-api-1 at 10.1.0.1 has DEBUG=********."


def test_plait_s_lines_are_not_the_user_s() -> None:
    lines = " COMPOSE_FILE=compose.yaml:compose.plait.yaml\n COMPOSE_PROJECT_NAME=shop\n"
    assert env_files.users_text(f"A=b\r\n\n{lines}") == env_files.users_text("A=b\r\n") == "A=b"
