#!/bin/bash
# Prints the DNS records of the domain, in the format of a zone file.
set -euo pipefail
host=${SITE%:*}
key=$(openssl pkey -in /srv/filter/dkim.pem -pubout -outform DER | base64 -w0)

echo "; $host needs an A record for each home. It must not be a CNAME."
echo "$DOMAIN. 3600 IN MX 10 $host."
if [ "$SMTP_HOST" ]; then
    echo "; Before ~all, insert the include: that the provider of $SMTP_HOST specifies."
else
    echo "; Ask each home's provider to set the reverse name (PTR) of its address to $host."
fi
# For the HELO name, which SPF checks for bounces. A name must not have two SPF records.
[ "$host" = "$DOMAIN" ] || echo "$host. 3600 IN TXT \"v=spf1 a ~all\""
cat <<END
$DOMAIN. 3600 IN TXT "v=spf1 mx ~all"
; If a form asks for one value, join the two parts without a space.
trousseau._domainkey.$DOMAIN. 3600 IN TXT "v=DKIM1; k=rsa; p=${key:0:200}" "${key:200}"
_dmarc.$DOMAIN. 3600 IN TXT "v=DMARC1; p=quarantine"
_imaps._tcp.$DOMAIN. 3600 IN SRV 0 1 993 $host.
_submissions._tcp.$DOMAIN. 3600 IN SRV 0 1 465 $host.
END
