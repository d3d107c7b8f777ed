"""Manifests: files that describe the objects of a project.

    files --text--> statements --+
                                 +--> desired objects --> steps --rehearsal--> commits --> the store
    the store --> actual objects-+

applying.py   validates, plans and applies files
plan/         the difference, its order, and its commits
text/         YAML and JSON: read, written, and described by a schema
kinds/        one class for each kind of object: its fields, and the intents that make it; a project's objects

Imports go down this list only; `make lint` holds that.
"""
