#!/bin/bash
# Starts PostgreSQL. Unlike upstream's entry point, this does not make Nextcloud a superuser.

initialise() {
    initdb --pgdata "$1" --auth-local peer --auth-host reject --encoding UTF8 --locale C.UTF-8 \
        --locale-provider builtin --no-sync --no-instructions
    echo 'host all nextcloud all scram-sha-256' >>"$1/pg_hba.conf"
    postgres --single -F -D "$1" -c exit_on_error=on postgres >/dev/null <<SQL
CREATE USER nextcloud PASSWORD '${DB_PASSWORD//\'/\'\'}'
CREATE DATABASE nextcloud OWNER nextcloud
SQL
}

source /recipe/postgres.sh "$@"
