"""Network services from other packages, whose interface is `plait.plugin`: see docs/design/plugins.md."""
