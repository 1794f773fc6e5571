#!/bin/bash
# Starts MariaDB. Unlike upstream's entry point, this recovers from an interrupted first start.
set -euo pipefail
data=/var/lib/mysql/data
# A small log keeps the recovery after a failover short.
options=(--skip-name-resolve --innodb-log-file-size=16M --innodb-use-native-aio=0)

if [[ ! -d $data ]]; then
    rm -rf "$data.new"
    mariadb-install-db --no-defaults --datadir="$data.new" --rpm --skip-test-db \
        --auth-root-socket-user=mysql "${options[@]}"
    sync
    mv "$data.new" "$data"
    sync
fi

cat >/tmp/init.sql <<SQL
SET sql_mode = 'NO_BACKSLASH_ESCAPES';
CREATE DATABASE IF NOT EXISTS wordpress CHARACTER SET utf8mb4;
GRANT ALL ON wordpress.* TO wordpress IDENTIFIED BY '${DB_PASSWORD//\'/\'\'}';
SQL
exec mariadbd --no-defaults --datadir="$data" --socket=/tmp/socket --pid-file=/tmp/pid \
    --init-file=/tmp/init.sql --innodb-flush-log-at-trx-commit=1 "${options[@]}"
