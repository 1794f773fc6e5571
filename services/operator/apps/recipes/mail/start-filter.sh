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
# A crash can leave these parts of the cache incomplete, and Rspamd does not repair them.
rm -f cache/*.{unser,zst,new,tmp,tmp.*}
mkdir -p cache
exec rspamd --no-fork --config /recipe/rspamd.conf \
    --var=LOCAL_CONFDIR=/nonexistent --var=DBDIR=/tmp --var=RUNDIR=/tmp
