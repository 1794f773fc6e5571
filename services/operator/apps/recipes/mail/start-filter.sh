#!/bin/bash
# Creates the DKIM key once, and runs Rspamd.
set -eu
umask 077
cd /srv/filter
if [ ! -e dkim.pem ]; then
    openssl genpkey -quiet -algorithm RSA -pkeyopt rsa_keygen_bits:2048 -out dkim.new
    sync dkim.new
    mv dkim.new dkim.pem
    sync .
fi
# These parts of the cache have no checksum, and a crash can leave them incomplete.
rm -f cache/*.{unser,tmp,new}
mkdir -p cache
exec rspamd --no-fork --config /recipe/rspamd.conf \
    --var=LOCAL_CONFDIR=/nonexistent --var=DBDIR=/tmp --var=RUNDIR=/tmp
