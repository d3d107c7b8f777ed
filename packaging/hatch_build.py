"""A build hook of hatchling, which writes the checkout's commit into the package: see `build.py`."""

import shutil
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class CommitHook(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        self._scratch = TemporaryDirectory()
        # An editable installation asks git itself, and an unpacked sdist has the file already.
        if version == "editable" or not Path(self.root, ".git").exists() or not shutil.which("git"):
            return
        describe = ["git", "describe", "--always", "--abbrev=8", "--dirty", "--exclude=*"]
        described = subprocess.run(describe, cwd=self.root, capture_output=True, text=True, check=False)
        if described.returncode:
            self.app.display_warning(f"this build will not know its commit: {described.stderr}")
            return
        file = Path(self._scratch.name, "COMMIT")
        file.write_text(described.stdout)
        package = "plait" if self.target_name == "wheel" else "src/plait"
        build_data["force_include"][str(file)] = f"{package}/COMMIT"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self._scratch.cleanup()
