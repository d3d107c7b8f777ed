"""A mistyped variable is refused."""

import re

import pytest
from tests.unit.ansible.collection import ROOT, variables


@pytest.mark.parametrize(
    ("typed", "meant"), [("exlude", "exclude"), ("env_fil", "env_file"), ("manger", "manager")]
)
def test_a_mistyped_variable_is_named_with_the_right_one(typed: str, meant: str) -> None:
    assert f"plait_{typed}: did you mean plait_{meant}?" in variables.mistyped([f"plait_{typed}"])


def test_the_collection_s_variables_and_a_user_s_own_pass() -> None:
    files = [*(ROOT / "ansible").rglob("*.yml"), ROOT / "docs/how-to/ansible.md"]
    used = {name for file in files for name in re.findall(r"\bplait_[a-z_]+", file.read_text())}
    assert "plait_seed" in used
    assert (
        variables.mistyped({*used, "plait_backup_bucket"} - {"plait_upgrade_queue", "plait_deploy_queue"})
        == ""
    )
