"""The generators of the reference pages, which come out of Plait's declarations. `make docs` runs them.

api_resources  the table of REST resources
check_codes    the fault codes of each of the doctor's checks
commands       all commands with their options
configuration  the agent's options
faults         all fault codes, under the headings of fault_topics
metrics        all metrics
pipeline/      the manual of the flow tables
man_pages      plait(1) and plait.toml(5), for the Debian package
"""
