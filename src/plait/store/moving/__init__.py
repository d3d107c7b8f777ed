"""Backups that fit every database, and the move of a running cluster to another one.

records.py     which records are copied
dump_file.py   the format of a backup
transfer.py    dump, load, copy, reopen
"""
