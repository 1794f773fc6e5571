#!/bin/bash
# Gives the volume to postgres and runs again as that user. In an empty volume, a temporary server
# without a TCP port creates a database with the name of the user.
set -euo pipefail
if [[ $(id -u) == 0 ]]; then
    install -d -o postgres -g postgres /run/postgresql
    chown -R postgres "$PGDATA"
    chmod 700 "$PGDATA"
    exec gosu postgres "$0" "$@"
fi

if [[ ! -s $PGDATA/PG_VERSION ]]; then
    read -ra options <<<"${POSTGRES_INITDB_ARGS-}"
    initdb -U "$POSTGRES_USER" --pwfile <(echo "${POSTGRES_PASSWORD:?}") "${options[@]}"
    echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
    pg_ctl start -w -o "-c listen_addresses=''"
    createdb -U "$POSTGRES_USER" "$POSTGRES_USER"
    pg_ctl stop -w -m fast
fi
exec "$@"
