#!/bin/sh
# Starts coturn as a relay between its own clients only. Both ends of a relayed connection are then
# inside this container, so it needs neither a range of ports nor its public address.
set -eu
address=$(hostname -I | cut -d ' ' -f 1)

# A file keeps the secret out of the process list. A user is a room, and max-bps counts bytes.
cat >/tmp/turnserver.conf <<END
relay-ip=${address:?}
listening-ip=$address
listening-ip=127.0.0.1
allowed-peer-ip=$address
denied-peer-ip=0.0.0.0-255.255.255.255
denied-peer-ip=::-ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff
no-tcp-relay
realm=calls
use-auth-secret
static-auth-secret=${TURN_SECRET:?}
user-quota=400
total-quota=1000
max-bps=400000
relay-threads=1
fingerprint
no-rfc5780
no-cli
no-tls
userdb=/tmp/turndb
pidfile=/tmp/turnserver.pid
log-file=stdout
END
exec turnserver -c /tmp/turnserver.conf
