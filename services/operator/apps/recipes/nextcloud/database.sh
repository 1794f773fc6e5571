#!/bin/bash
# Starts PostgreSQL. Unlike upstream's entry point, this recovers from an interrupted first start,
# and does not make Nextcloud a superuser.
set -euo pipefail

if [[ ! -d $PGDATA ]]; then
    new=$PGDATA.new
    rm -rf "$new"
    initdb --pgdata "$new" --auth-local peer --auth-host reject --encoding UTF8 --locale C.UTF-8 \
        --locale-provider builtin --no-sync --no-instructions
    echo 'host all nextcloud all scram-sha-256' >>"$new/pg_hba.conf"
    postgres --single -F -D "$new" -c exit_on_error=on postgres >/dev/null <<SQL
CREATE USER nextcloud PASSWORD '${DB_PASSWORD//\'/\'\'}'
CREATE DATABASE nextcloud OWNER nextcloud
SQL
    sync
    mv "$new" "$PGDATA"
    sync
fi

# PostgreSQL replaces a stale lock file, but not one that a power cut has left empty.
[[ -s $PGDATA/postmaster.pid ]] || rm -f "$PGDATA/postmaster.pid"
exec postgres -k "$PGHOST" -c 'listen_addresses=*' -c recovery_init_sync_method=syncfs
