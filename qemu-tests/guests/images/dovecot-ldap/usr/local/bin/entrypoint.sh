#!/bin/sh
set -eu
cat >/etc/dovecot/ldap.conf <<END
uris = $LDAP_URL
dn = $LDAP_BIND_DN
dnpass = $LDAP_BIND_PASSWORD
base = $LDAP_USERS_DN
auth_bind = yes
pass_filter = (|(uid=%u)(mail=%u))
pass_attrs = uid=user
END
exec "$@"
