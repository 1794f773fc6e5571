# The example of earlier releases. test_mail_recipe.py moves an installation of it to the recipe.
#
# The image supplies only Debian 12's Postfix 3.7 and Dovecot 2.3. Its own scripts and settings are
# not used. `$$` is a `$` that Compose does not replace.
name: mail

services:
  mail:
    image: ghcr.io/docker-mailserver/docker-mailserver:15.1.0
    entrypoint: [dumb-init, --single-child, bash, /config/start]
    environment:
      DOMAIN: ${DOMAIN:?the domain of the mail addresses}
      SMTP_HOST: ${SMTP_HOST:?the host name of the relay}
      SMTP_PORT: ${SMTP_PORT:-587}
      SMTP_USER: ${SMTP_USER:?the login at the relay}
      SMTP_PASSWORD: ${SMTP_PASSWORD:?the password at the relay}
      SMTP_CA: ${SMTP_CA:-}
    # Ports 143 and 10465 take passwords without TLS. Expose them only with `--listen …/tls`.
    ports: ["25:25"]
    volumes:
      - mail:/srv/mail
      - queue:/srv/queue
    # Dovecot buffers large messages here in clear text, so it must not be on a disk.
    tmpfs: [/tmp]
    mem_limit: 1g
    healthcheck:
      test: [CMD, bash, -c, ": </dev/tcp/127.0.0.1/25"]
      interval: 5m
      start_period: 5m
    configs:
      - {source: start, target: /config/start}
      - {source: mail-user, target: /config/mail-user}
      - {source: dovecot, target: /config/dovecot.conf}
      - {source: postfix-main, target: /config/main.cf}
      - {source: postfix-master, target: /config/master.cf}

volumes:
  mail:
  queue:

configs:
  start:
    content: |
      set -eu
      install -m 755 /config/mail-user /usr/local/bin/
      install -m 644 /config/dovecot.conf /etc/dovecot/
      install -m 644 /config/main.cf /config/master.cf /etc/postfix/

      cd /srv/mail
      chmod 755 . /srv/queue
      install -d -m 700 -o 5000 -g 5000 homes
      install -d -m 750 -g dovecot users
      touch users/logins users/public-keys
      mail-user index
      # After a failover, Dovecot would wait minutes for the locks of the previous node to expire.
      rm -f homes/*/Maildir/{,.[!.]*/}{dovecot*,subscriptions}.lock

      # For STARTTLS on port 25, where senders do not verify the certificate.
      (umask 077; openssl req -x509 -newkey rsa:2048 -noenc -days 3650 -subj "/CN=mail.$$DOMAIN" \
          -keyout /tmp/starttls.pem -out /tmp/starttls.pem 2>/dev/null)

      (umask 077; printf '%s\n' "[$$SMTP_HOST]:$$SMTP_PORT $$SMTP_USER:$$SMTP_PASSWORD" >/etc/postfix/relay-login)
      if [ "$$SMTP_CA" ]; then echo "$$SMTP_CA"; else cat /usr/share/ca-certificates/mozilla/*; fi >/etc/postfix/relay-ca.pem
      if [ "$$SMTP_PORT" = 465 ]; then postconf smtp_tls_wrappermode=yes; fi
      install -d -o postfix /var/lib/postfix
      postfix check

      trap 'postfix stop; doveadm stop; wait; exit 0' TERM
      dovecot -F &
      until [ -S /run/dovecot/postfix-lmtp ]; do kill -0 $$!; sleep 0.1; done
      postfix start-fg &
      # If either server ends, the application restarts.
      wait -n
      exit 1

  mail-user:
    content: |
      #!/bin/bash
      # users/logins has the password hash and the locked private key in one line, so that one rename
      # changes both. Delivery reads only users/public-keys.
      set -euo pipefail
      cd /srv/mail/users
      command=$${1-} name=$${2-}
      address=$$name@$$DOMAIN

      fail() { echo "mail-user: $$1" >&2; exit 1; }
      line_of() { while read -r line; do [ "$${line%%:*}" != "$$address" ] || echo "$$line"; done <"$$1"; }
      ask() {
          IFS= read -rsp "$$1: " password || true
          [ ! -t 0 ] || echo >&2
      }
      ask_new() {
          ask "New password"
          [ $${#password} -ge 12 ] || fail "a password needs at least 12 characters"
          if [ -t 0 ]; then
              local first=$$password
              ask "Repeat it"
              [ "$$password" = "$$first" ] || fail "the passwords differ"
          fi
      }
      # Dovecot would expand a % in a password, so the key's passphrase is the password's digest.
      passphrase() { printf %s "$$password" | sha256sum | cut -d' ' -f1; }

      # Sets the user's line in a file, atomically and durably.
      store() {
          while read -r line; do [ "$${line%%:*}" = "$$address" ] || echo "$$line"; done <"$$1" >"$$1.new"
          echo "$$address:$$2" >>"$$1.new"
          sync "$$1.new"
          mv "$$1.new" "$$1"
          sync .
      }
      store_login() {
          hash=$$(printf '%s\n' "$$password" "$$password" | doveadm pw -s BLF-CRYPT -r 11)
          locked=$$(echo "$$key" | openssl pkcs8 -topk8 -scrypt -passout fd:3 3< <(passphrase) | base64 -w0)
          store logins "$$hash::::::userdb_mail_crypt_global_private_key=$$locked"
      }
      # Postfix's tables. The first user also gets the mail for postmaster, unless that is a user.
      index() {
          sed -E 's/^([^:]*):.*/\1 \1/' public-keys >/etc/postfix/users
          if ! grep -q '^postmaster@' public-keys; then
              sed -En "1s/^([^:]*):.*/postmaster@$$DOMAIN \1/p" public-keys
          fi >/etc/postfix/forwards
          postmap /etc/postfix/users /etc/postfix/forwards
      }

      mkdir /tmp/mail-user.lock 2>/dev/null || fail "another mail-user is running"
      trap 'rmdir /tmp/mail-user.lock' EXIT

      case $$command in
      add)
          [[ $$name =~ ^[a-z0-9]+([._-][a-z0-9]+)*$$ ]] || fail "a name has lower-case letters and digits, with . _ or - between them"
          [ -z "$$(line_of public-keys)" ] || fail "$$address exists"
          ask_new
          key=$$(openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256)
          public=$$(echo "$$key" | openssl pkey -pubout | base64 -w0)
          # In this order, no mail is encrypted for a private key that was not stored.
          store_login
          store public-keys "::::::userdb_mail_crypt_global_public_key=$$public"
          index
          ;;
      password)
          login=$$(line_of logins)
          [ "$$login" ] || fail "$$address does not exist"
          ask "Current password"
          key=$$(echo "$${login#*private_key=}" | base64 -d | openssl pkey -passin fd:3 3< <(passphrase) 2>/dev/null) ||
              fail "wrong password"
          ask_new
          store_login
          ;;
      list) cut -d: -f1 public-keys ;;
      index) index ;;
      *) fail "usage: mail-user add NAME | password NAME | list" ;;
      esac

  dovecot:
    content: |
      protocols = imap lmtp
      listen = *
      log_path = /dev/stderr
      hostname = mail.${DOMAIN}
      postmaster_address = postmaster@${DOMAIN}

      # The node terminates TLS.
      ssl = no
      disable_plaintext_auth = no
      auth_mechanisms = plain login
      auth_default_realm = ${DOMAIN}
      passdb {
        driver = passwd-file
        args = /srv/mail/users/logins
        override_fields = userdb_mail_crypt_global_private_key_password=%{sha256:password}
      }
      userdb {
        driver = passwd-file
        args = /srv/mail/users/public-keys
        default_fields = uid=5000 gid=5000 home=/srv/mail/homes/%n
      }

      mail_location = maildir:~/Maildir
      mail_plugins = mail_crypt
      # Delivery asks for these headers afterwards, and cannot read them from the encrypted file.
      mail_always_cache_fields = hdr.message-id hdr.subject hdr.from
      # The index is not encrypted, so it must not hold the previews of bodies.
      mail_never_cache_fields = imap.envelope body.snippet
      plugin {
        mail_crypt_save_version = 2
      }
      namespace inbox {
        inbox = yes
        mailbox Drafts {
          special_use = \Drafts
          auto = subscribe
        }
        mailbox Sent {
          special_use = \Sent
          auto = subscribe
        }
        mailbox Trash {
          special_use = \Trash
          auto = subscribe
        }
      }

      service auth {
        unix_listener postfix-auth {
          user = postfix
          mode = 0600
        }
      }
      service lmtp {
        unix_listener postfix-lmtp {
          user = postfix
          mode = 0600
        }
      }

  postfix-main:
    content: |
      compatibility_level = 3.6
      myhostname = mail.${DOMAIN}
      myorigin = ${DOMAIN}
      queue_directory = /srv/queue
      maillog_file = /dev/stdout
      message_size_limit = 36000000
      mailbox_size_limit = 0
      minimal_backoff_time = 1m
      queue_run_delay = 1m
      # Dovecot 2.3 does not accept addresses with characters outside ASCII.
      smtputf8_enable = no

      # Receiving. No client address may relay.
      mydestination =
      mynetworks =
      relay_domains =
      alias_maps =
      smtpd_relay_restrictions = reject_unauth_destination
      smtpd_forbid_bare_newline = yes
      smtpd_peername_lookup = no
      smtpd_tls_security_level = may
      smtpd_tls_chain_files = /tmp/starttls.pem
      virtual_mailbox_domains = ${DOMAIN}
      virtual_mailbox_maps = hash:/etc/postfix/users
      virtual_alias_maps = hash:/etc/postfix/forwards
      virtual_transport = lmtp:unix:/run/dovecot/postfix-lmtp
      # For a second recipient, Dovecot would copy the first one's file, which it cannot decrypt.
      lmtp_destination_recipient_limit = 1

      # Submission, which master.cf enables on its own port.
      smtpd_sasl_type = dovecot
      smtpd_sasl_path = /run/dovecot/postfix-auth
      smtpd_sender_login_maps = hash:/etc/postfix/users

      # Sending. The relay gets its password only after it has shown a valid certificate.
      relayhost = [${SMTP_HOST}]:${SMTP_PORT:-587}
      smtp_tls_security_level = secure
      smtp_tls_CAfile = /etc/postfix/relay-ca.pem
      smtp_sasl_auth_enable = yes
      smtp_sasl_security_options = noanonymous
      smtp_sasl_password_maps = texthash:/etc/postfix/relay-login

  postfix-master:
    content: |
      25        inet        n  -  n  -     30  smtpd
      # Not 465 or 587: in a shared network, it could not connect to the same port of the relay.
      10465     inet        n  -  n  -     30  smtpd
        -o syslog_name=postfix/submission
        -o smtpd_tls_security_level=none
        -o smtpd_sasl_auth_enable=yes
        -o smtpd_client_restrictions=permit_sasl_authenticated,reject
        -o smtpd_sender_restrictions=reject_sender_login_mismatch
        -o smtpd_relay_restrictions=permit_sasl_authenticated,reject
      pickup    unix        n  -  n  60    1   pickup
      cleanup   unix        n  -  n  -     0   cleanup
      qmgr      unix        n  -  n  300   1   qmgr
      flush     unix        n  -  n  1000? 0   flush
      showq     unix        n  -  n  -     -   showq
      rewrite   unix        -  -  n  -     -   trivial-rewrite
      bounce    unix        -  -  n  -     0   bounce
      defer     unix        -  -  n  -     0   bounce
      trace     unix        -  -  n  -     0   bounce
      smtp      unix        -  -  n  -     -   smtp
      lmtp      unix        -  -  n  -     10  lmtp
      error     unix        -  -  n  -     -   error
      retry     unix        -  -  n  -     -   error
      tlsmgr    unix        -  -  n  1000? 1   tlsmgr
      anvil     unix        -  -  n  -     1   anvil
      scache    unix        -  -  n  -     1   scache
      proxymap  unix        -  -  n  -     -   proxymap
      postlog   unix-dgram  n  -  n  -     1   postlogd
