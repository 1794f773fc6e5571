#!/bin/bash
# Prepares the volumes, and runs Dovecot.
set -eu
chmod 755 /srv/mail
install -d -m 700 -o 5000 -g 5000 /srv/mail/homes
if [ -e /srv/mail/users/logins ]; then python3 /recipe/admin.py import /srv/mail/users; fi
chmod 700 /srv/keys
find /srv/keys ! -user dovecot -exec chown dovecot {} +

# After a crash, Dovecot would wait minutes for its locks to expire.
printf '%s\0' /srv/mail/homes/*/Maildir/{,.[!.]*/}{dovecot*,subscriptions}.lock | xargs -0 rm -f

cp /recipe/junk.sieve /run/
sievec -c /recipe/dovecot.conf -o mail_plugins= /run/junk.sieve
exec dovecot -F -c /recipe/dovecot.conf
