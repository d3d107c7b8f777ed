"""`python -m docgen` writes the generated pages of this checkout."""

from pathlib import Path

from docgen import api_resources, check_codes, commands, configuration, faults, metrics
from docgen.pipeline import document as pipeline

DOCS = Path(__file__).parents[1] / "docs"

PAGES = {
    "reference/api-resources.md": api_resources.document(),
    "reference/cli.md": commands.document((DOCS / "reference/cli.md").read_text()),
    "reference/configuration.md": configuration.document(),
    "reference/doctor.md": check_codes.with_codes((DOCS / "reference/doctor.md").read_text()),
    "reference/faults.md": faults.document(),
    "reference/metrics.md": metrics.document(),
    "design/pipeline.md": pipeline.document(),
}

for name, text in PAGES.items():
    (DOCS / name).write_text(text)
