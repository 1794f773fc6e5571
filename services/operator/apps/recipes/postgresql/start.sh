#!/bin/bash
# Starts PostgreSQL. Unlike the image's entry point, this recovers from an interrupted first start.
set -euo pipefail

if [[ ! -d $PGDATA ]]; then
    rm -rf "$PGDATA.new"
    initdb --pgdata "$PGDATA.new" --auth reject --encoding UTF8 --locale C.UTF-8 \
        --locale-provider builtin --no-sync --no-instructions
    # One flush replaces a thousand calls of fsync, each of which would wait for another zone.
    sync -f "$PGDATA.new"
    mv "$PGDATA.new" "$PGDATA"
    sync -f "$PGDATA"
fi

# PostgreSQL replaces a stale lock file, but not one that a power cut has left empty.
[[ -s $PGDATA/postmaster.pid ]] || rm -f "$PGDATA/postmaster.pid"
exec postgres -k "$PGHOST" -c 'listen_addresses=*' -c hba_file=/recipe/pg_hba.conf \
    -c recovery_init_sync_method=syncfs "$@"
