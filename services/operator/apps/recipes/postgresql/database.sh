#!/bin/bash
# Creates a database and its owner unless they exist, and prints the owner's password.
set -euo pipefail
export LC_ALL=C

fail() {
    echo "$1" >&2
    exit 2
}

[[ $# == 1 || ($# == 2 && $2 == --new-password) ]] || fail "usage: database.sh NAME [--new-password]"
[[ $1 =~ ^[a-z][a-z0-9_]{0,62}$ ]] || fail "a name has up to 63 of a-z, 0-9 and _, and starts with a letter"
[[ ! $1 =~ ^(postgres|template[01]|pg_.*)$ ]] || fail "the name $1 is reserved"

psql -XqAt -v ON_ERROR_STOP=1 -v name="$1" -v replace=$(($# == 2)) postgres <<'SQL'
SET client_min_messages = warning;
-- A failed statement could contain the password.
SET log_min_error_statement = panic;
SELECT pg_advisory_lock(1) \gset
CREATE TABLE IF NOT EXISTS passwords (name text PRIMARY KEY, password text NOT NULL);

BEGIN;
DELETE FROM passwords WHERE name NOT IN (SELECT rolname FROM pg_roles);
SELECT NOT EXISTS (SELECT FROM passwords WHERE name = :'name') AS is_new,
    replace(gen_random_uuid()::text, '-', '') AS password \gset
\if :is_new
    -- This fails for a role that was created in another way, whose password must not change.
    CREATE ROLE :"name" LOGIN PASSWORD :'password';
    INSERT INTO passwords VALUES (:'name', :'password');
\elif :replace
    ALTER ROLE :"name" PASSWORD :'password';
    UPDATE passwords SET password = :'password' WHERE name = :'name';
\endif
COMMIT;

SELECT format('CREATE DATABASE %1$I OWNER %1$I', :'name')
    WHERE NOT EXISTS (SELECT FROM pg_database WHERE datname = :'name') \gexec
SELECT password FROM passwords WHERE name = :'name';
SQL
