#!/bin/bash
# Starts PostgreSQL with a database for Synapse.

# A database that the image's entry point has created is at the top of the volume.
[[ -s ${PGDATA:?}/PG_VERSION ]] || PGDATA=$PGDATA/main

initialise() {
    initdb --pgdata "$1" --username synapse --pwfile <(echo "$POSTGRES_PASSWORD") \
        --auth-local trust --auth-host scram-sha-256 --encoding UTF8 --locale C --no-sync --no-instructions
    echo "host synapse synapse all scram-sha-256" >>"$1/pg_hba.conf"
    echo "CREATE DATABASE synapse STRATEGY file_copy" |
        postgres --single -D "$1" -c fsync=off -c exit_on_error=on postgres >/dev/null
}

source /recipe/postgres.sh "$@"
