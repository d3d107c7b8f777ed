"""Confined hosts: their rights, and the check of their commits (`docs/design/confinement.md`)."""
