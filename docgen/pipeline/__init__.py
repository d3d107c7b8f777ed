"""The generator of docs/design/pipeline.md, which `make docs` runs.

document   fills template.md with the declared registers, tables and priorities
examples   two simulated hosts, and three packets
captions   what each flow on the paths of these packets does
"""
