#!/bin/bash
# Starts PostgreSQL. Unlike the image's entry point, this recovers from an interrupted first start.
set -euo pipefail

# A database that the image's entry point has created is at the top of the volume.
[[ -s $PGDATA/PG_VERSION ]] || PGDATA=$PGDATA/main

if [[ ! -d $PGDATA ]]; then
    rm -rf "$PGDATA.new"
    initdb --pgdata "$PGDATA.new" --username synapse --pwfile <(echo "$POSTGRES_PASSWORD") \
        --auth-local trust --auth-host scram-sha-256 --encoding UTF8 --locale C --no-sync --no-instructions
    echo "host synapse synapse all scram-sha-256" >>"$PGDATA.new/pg_hba.conf"
    echo "CREATE DATABASE synapse STRATEGY file_copy" |
        postgres --single -D "$PGDATA.new" -c fsync=off -c exit_on_error=on postgres >/dev/null
    # One flush replaces a thousand calls of fsync, each of which would wait for another zone.
    sync -f "$PGDATA.new"
    mv "$PGDATA.new" "$PGDATA"
    sync -f "$PGDATA"
fi

# PostgreSQL replaces a stale lock file, but not one that a power cut has left empty.
[[ -s $PGDATA/postmaster.pid ]] || rm -f "$PGDATA/postmaster.pid"
exec postgres -k "$PGHOST" -c 'listen_addresses=*' -c recovery_init_sync_method=syncfs "$@"
