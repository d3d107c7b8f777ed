"""The shop's migration job: it applies the new files in migrations/, all or none.

Several hosts may run it at once. The lock lets one do the work, while the others wait for it.
"""

import os
from pathlib import Path

import psycopg2

with psycopg2.connect(os.environ["DATABASE_URL"], connect_timeout=10) as database:
    cursor = database.cursor()
    cursor.execute("SELECT pg_advisory_xact_lock(1)")
    cursor.execute("CREATE TABLE IF NOT EXISTS migrations (name text PRIMARY KEY)")
    for file in sorted(Path(__file__).with_name("migrations").glob("*.sql")):
        cursor.execute("INSERT INTO migrations VALUES (%s) ON CONFLICT DO NOTHING", [file.name])
        if cursor.rowcount:
            print("apply", file.name, flush=True)
            cursor.execute(file.read_text())
