"""`plait bundle`: one archive for support, and the answers that commands elsewhere get from it.

redaction.py  the records that may leave the cluster; secrets removed from all text
archive.py    the file: written, read as untrusted input, and opened in place of the store and the agent
"""
