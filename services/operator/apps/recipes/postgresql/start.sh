#!/bin/bash
# Starts PostgreSQL with the recipe's access rules.

initialise() {
    initdb --pgdata "$1" --auth reject --encoding UTF8 --locale C.UTF-8 \
        --locale-provider builtin --no-sync --no-instructions
}

source /recipe/postgres.sh -c hba_file=/recipe/pg_hba.conf "$@"
