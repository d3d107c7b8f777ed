"""Commands and files take each alias that a port can have."""

from pathlib import Path

from plait.model.entities import MORE_ALIASES

ALIASES = ("web_", *(f"site{number}.example.com" for number in range(20)))


def test_all_aliases_of_a_port_are_exported_and_applied(plait, tmp_path: Path) -> None:
    plait.ok("network", "create", "web", "--subnet", "10.0.0.0/24")
    plait.ok("port", "create", "proxy", "--network", "web", *(f"--alias={name}" for name in ALIASES))
    (file := tmp_path / "web.yaml").write_text(exported := plait.ok("export").out)
    assert MORE_ALIASES not in exported + plait.ok("port", "show", "proxy").out
    plait.ok("port", "delete", "proxy")
    plait.ok("apply", f"--file={file}")
    assert all(name in plait.ok("port", "show", "proxy").out for name in ALIASES)
