"""A text stays the same text for Plait's reader, for PyYAML, and for Compose."""

import json
import subprocess
from pathlib import Path
from random import Random

import pytest
import yaml
from tests.support.compose import PROGRAM, needs_compose

from plait.manifest.text.nodes import YamlParser
from plait.manifest.text.yaml_text import to_yaml, yaml_scalar

OTHERS_TYPES = (
    *("1234e567", "1E3", "-.5", "+1.", "0o7", "0O7", "0X1f", "0b-1", "09", "1_000", "1_0e1_0", "22:22"),
    *("y", "N", "No", "on", "null", "~", ".inf", "2027-1-2", "2027-01-02 3:4:5", "<<", ""),
)
PIECES = (
    *"0179.e_-+:xob ,#'\"\\[]{}?!&*|>%@`\n\t\r\x1b\x85\xa0\u2028\u202e\ufeffé网\U0001f600\U000e0001",
    *("\\0000000FF", "\\U0001F600", "\0" + "000000FF", "---", "...", "word " * 30, *OTHERS_TYPES),
)


def random_texts(count: int) -> list[str]:
    rng = Random(1)
    return ["".join(rng.choices(PIECES, k=rng.randint(1, 4))) for _ in range(count)]


@pytest.mark.parametrize("text", OTHERS_TYPES)
def test_a_text_that_any_reader_takes_for_another_type_has_quotes(text: str) -> None:
    assert to_yaml({"id": text}) == f"id: '{text}'"


@pytest.mark.parametrize("text", ["web", "e1", "192.0.2.1", "10.0.0.0/24", "/var/log", "80-90", "Süd"])
def test_a_usual_text_has_no_quotes(text: str) -> None:
    assert yaml_scalar(text) == text


def test_only_characters_that_a_terminal_does_not_show_are_escaped() -> None:
    assert to_yaml("é\U0001f600\n\u202e\udcfc") == '"é\U0001f600\\n\\u202E\\uDCFC"'


@pytest.mark.parametrize("flow_style", [False, True])
def test_a_random_text_is_read_back(flow_style: bool) -> None:
    for text in random_texts(1000):
        written = to_yaml({text: [text]}, flow_style=flow_style)
        assert yaml.load(written, yaml.CSafeLoader) == {text: [text]}
        assert (written if flow_style else written.replace("\n", "")).isprintable()
        (node,) = YamlParser().documents("file", yaml_scalar(text))
        assert node.value == text


@needs_compose
@pytest.mark.parametrize("flow_style", [False, True])
def test_compose_reads_the_same_texts(tmp_path: Path, flow_style: bool) -> None:
    texts = [*OTHERS_TYPES, *random_texts(2000)]
    project = {"name": "a", "services": {"a": {"image": "a", "command": texts}}}
    (tmp_path / "compose.yaml").write_text(to_yaml(project, flow_style=flow_style))
    read = subprocess.check_output([PROGRAM, "config", "--format=json"], cwd=tmp_path)
    assert json.loads(read)["services"]["a"]["command"] == texts
