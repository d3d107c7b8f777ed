#!/bin/sh
# What the entry point of the image `postgres` does with the variables and the folder that the shop uses.
set -eu
export PGDATA=/var/lib/postgresql/data
chmod 700 $PGDATA
if [ ! -e $PGDATA/PG_VERSION ]; then
    echo "$POSTGRES_PASSWORD" >/tmp/password
    initdb --no-sync --encoding=UTF8 --username="$POSTGRES_USER" --pwfile=/tmp/password
    echo "host all all all scram-sha-256" >>$PGDATA/pg_hba.conf
    echo "CREATE DATABASE $POSTGRES_USER" | postgres --single postgres
    cat /docker-entrypoint-initdb.d/*.sql | postgres --single -j "$POSTGRES_USER"
fi
exec postgres -c listen_addresses='*'
