"""Each listed break has its upgrade step, and excuses only the differences that it names."""

from collections.abc import Iterable
from pathlib import Path

from tests.releases.breaks import BREAKS
from tests.releases.replay import LAST_RELEASE, REPLAYS, faults

from plait import __version__

STEPS = Path(__file__).parents[2] / "docs/reference/upgrade-steps.md"
EARLIER_RELEASE = LAST_RELEASE.with_name("65159631")
EXAMPLE = {"Pass `--yes`": ("commands: host delete h1: ", "surface: command plait ps")}


def missing_steps(steps: Iterable[str], page: str, version: str) -> list[str]:
    """Return the steps that a version's section lacks. Line breaks and bold type don't count."""

    def plain(text: str) -> str:
        return " ".join(text.replace("**", "").split())

    _, section = page.split(f"\n## To {version}\n")
    text = plain(section.partition("\n## ")[0])
    return [step for step in steps if not plain(step) or plain(step) not in text]


def test_each_break_has_its_step_under_this_versions_heading() -> None:
    assert missing_steps(BREAKS, STEPS.read_text(), __version__) == []


def test_each_excuse_names_a_replay_and_a_difference() -> None:
    for excuse in (excuse for excuses in BREAKS.values() for excuse in excuses):
        replay, _, difference = excuse.partition(": ")
        assert replay in REPLAYS, excuse
        assert difference.strip(), excuse


def test_a_step_counts_only_in_the_section_of_its_version() -> None:
    page = "# Steps\n\n## To 2.0\n\n- **Pass\n  `--yes`** to it.\n\n## To 1.0\n\n- Restart it.\n"
    assert missing_steps(["Pass `--yes` to it", "Restart it", ""], page, "2.0") == ["Restart it", ""]


def test_an_excuse_covers_only_its_own_difference() -> None:
    differences = ["host delete h1: refused", "host delete h2: refused", "command plait ps"]
    assert faults("commands", differences, LAST_RELEASE, EXAMPLE) == [
        "commands: host delete h2: refused",
        "commands: command plait ps",
    ]


def test_an_excuse_is_a_fault_if_the_last_release_does_not_need_it() -> None:
    assert faults("commands", [], LAST_RELEASE, EXAMPLE) == [
        "the excuse 'commands: host delete h1: ' matches no difference"
    ]
    assert faults("commands", [], EARLIER_RELEASE, EXAMPLE) == []
