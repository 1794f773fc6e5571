# The image supplies Postfix, Dovecot, Rspamd and Python. Its own scripts and settings are not used.
x-container: &container
  image: ghcr.io/docker-mailserver/docker-mailserver:18.1.3
  init: true
  restart: always
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # Large messages are buffered in /tmp in clear text, so it must not be on a disk.
  tmpfs: [/tmp, /run]

x-names: &names
  DOMAIN: ${DOMAIN:?the domain of the addresses}
  SITE: ${SERVICE_FQDN_PAGE}

x-health: &health
  interval: 5m
  start_period: 5m

services:
  # Ports 465 and 143 take passwords without TLS. Publish them only with `--listen …/tls`.
  smtp:
    <<: *container
    entrypoint: [python3, /recipe/start_smtp.py]
    environment: &answers
      <<: *names
      POSTMASTER: ${POSTMASTER:?a member}
      ALIASES: ${ALIASES:-}
      SMTP_HOST: ${SMTP_HOST:-}
      SMTP_PORT: ${SMTP_PORT:-587}
      SMTP_USER: ${SMTP_USER:-}
      SMTP_PASSWORD: ${SMTP_PASSWORD:-}
    cap_add: [CHOWN, DAC_OVERRIDE, FOWNER, KILL, SETGID, SETUID]
    depends_on:
      imap: {condition: service_healthy}
      filter: {condition: service_healthy}
    networks: [delivery, filtering]
    volumes: ["queue:/srv/queue"]
    tmpfs: [/run, /etc/postfix]
    mem_limit: 512m
    healthcheck:
      <<: *health
      test: [CMD, bash, -c, ": </dev/tcp/127.0.0.1/25"]
    configs:
      - {source: start_smtp.py, target: /recipe/start_smtp.py}
      - {source: main.cf, target: /recipe/main.cf}
      - {source: master.cf, target: /recipe/master.cf}

  # An invalid answer fails the installation or update at once, whereas smtp would be restarted.
  check:
    <<: *container
    entrypoint: [python3, /recipe/start_smtp.py, --check]
    environment: *answers
    restart: "no"
    user: "5001:5001"
    network_mode: none
    mem_limit: 128m
    healthcheck: {disable: true}
    configs:
      - {source: start_smtp.py, target: /recipe/start_smtp.py}

  imap:
    <<: *container
    entrypoint: [bash, /recipe/start-imap.sh]
    environment: *names
    cap_add: [CHOWN, DAC_OVERRIDE, FOWNER, KILL, SETGID, SETUID, SYS_CHROOT]
    networks: [delivery, passwords]
    volumes: ["mail:/srv/mail", "keys:/srv/keys"]
    mem_limit: 2g
    healthcheck:
      <<: *health
      test: [CMD, bash, -c, ": </dev/tcp/127.0.0.1/143"]
    configs:
      - {source: start-imap.sh, target: /recipe/start-imap.sh}
      - {source: dovecot.conf, target: /recipe/dovecot.conf}
      - {source: junk.sieve, target: /recipe/junk.sieve}
      - {source: lookup.lua, target: /recipe/lookup.lua}
      - {source: lookup.py, target: /recipe/lookup.py}
      - {source: mailboxes.py, target: /recipe/mailboxes.py}
      - {source: admin.py, target: /recipe/admin.py}

  filter:
    <<: *container
    entrypoint: [bash, /recipe/start-filter.sh]
    environment:
      <<: *names
      SMTP_HOST: ${SMTP_HOST:-}
    user: "5001:5001"
    networks: [filtering]
    volumes: ["filter:/srv/filter"]
    mem_limit: 768m
    healthcheck:
      <<: *health
      test: [CMD, bash, -c, ": </dev/tcp/127.0.0.1/11332"]
    configs:
      - {source: start-filter.sh, target: /recipe/start-filter.sh}
      - {source: rspamd.conf, target: /recipe/rspamd.conf}
      - {source: sender.lua, target: /recipe/sender.lua}
      - {source: dns.sh, target: /recipe/dns.sh}

  page:
    <<: *container
    entrypoint: [python3, /recipe/page.py]
    environment: *names
    user: dovecot
    expose: [8080]
    networks: [passwords]
    volumes: ["keys:/srv/keys"]
    mem_limit: 128m
    healthcheck:
      <<: *health
      test: [CMD, bash, -c, ": </dev/tcp/127.0.0.1/8080"]
    configs:
      - {source: page.py, target: /recipe/page.py}
      - {source: page.css, target: /recipe/page.css}
      - {source: texts.toml, target: /recipe/texts.toml}
      - {source: mailboxes.py, target: /recipe/mailboxes.py}

networks:
  delivery:
  filtering:
  passwords: {internal: true}

volumes:
  mail:
  keys:
  queue:
  filter:

configs:
  admin.py: {file: ./admin.py}
  dns.sh: {file: ./dns.sh}
  dovecot.conf: {file: ./dovecot.conf}
  junk.sieve: {file: ./junk.sieve}
  lookup.lua: {file: ./lookup.lua}
  lookup.py: {file: ./lookup.py}
  mailboxes.py: {file: ./mailboxes.py}
  main.cf: {file: ./main.cf}
  master.cf: {file: ./master.cf}
  page.css: {file: ./page.css}
  page.py: {file: ./page.py}
  rspamd.conf: {file: ./rspamd.conf}
  sender.lua: {file: ./sender.lua}
  start-filter.sh: {file: ./start-filter.sh}
  start-imap.sh: {file: ./start-imap.sh}
  start_smtp.py: {file: ./start_smtp.py}
  texts.toml: {file: ./texts.toml}
