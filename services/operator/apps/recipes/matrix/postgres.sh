# Starts PostgreSQL with the given arguments. Unlike the image's entry point, this recovers from an
# interrupted first start. The script that sources it defines `initialise DIRECTORY`, which creates
# the data directory and need not sync it.
set -euo pipefail

if [[ ! -d $PGDATA ]]; then
    rm -rf "$PGDATA.new"
    initialise "$PGDATA.new"
    # One flush replaces a thousand calls of fsync, each of which would wait for another zone.
    sync -f "$PGDATA.new"
    mv "$PGDATA.new" "$PGDATA"
    sync -f "$PGDATA"
fi

# PostgreSQL replaces a stale lock file, but not one that a power cut has left empty.
[[ -s $PGDATA/postmaster.pid ]] || rm -f "$PGDATA/postmaster.pid"
exec postgres -k "$PGHOST" -c 'listen_addresses=*' -c recovery_init_sync_method=syncfs "$@"
