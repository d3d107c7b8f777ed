"""The metadata service: a guest reads its user data, SSH keys and addresses from its host, by HTTP.

model.py       the stored type, which is an annex of a port; records.py: its key; diagnose.py: its events
intent.py      setting and removing metadata; operations.py: commands and REST; manifest.py: in files
view.py        the metadata that a host follows; flows.py: the path of requests
agent.py       the HTTP server, and the requesting guest; options.py: its options
documents.py   the documents that a guest reads
nova.py        requests that OpenStack's Nova answers
"""
