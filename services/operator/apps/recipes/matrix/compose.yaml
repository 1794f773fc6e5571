# Synapse with PostgreSQL, and media in a bucket. See docs/recipes/matrix.md.
x-confined: &confined
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: always

services:
  synapse:
    <<: *confined
    image: ghcr.io/element-hq/synapse:v1.167.1
    entrypoint: [python, -m, synapse.app.homeserver, -c, /config/homeserver.yaml, -c, /config/settings.yaml]
    user: "991:991"
    environment:
      PYTHONPATH: /config
    configs:
      - {source: homeserver, target: /config/homeserver.yaml}
      - {source: settings, target: /config/settings.yaml}
      - {source: logging, target: /config/logging.yaml}
      - {source: bucket_media, target: /config/bucket_media.py}
    volumes:
      - media:/var/tmp/media
    tmpfs: [/tmp]
    networks: [default, database]
    depends_on:
      db: {condition: service_healthy}
    healthcheck:
      test: [CMD, curl, -fsS, "http://127.0.0.1:8008/health"]
      interval: 30s
      start_period: 5m
    mem_limit: ${MEMORY:-1g}

  db:
    <<: *confined
    image: postgres:15.20-bookworm
    entrypoint: [bash, /recipe/start-database.sh]
    user: "999:999"
    environment:
      PGHOST: /tmp
      PGUSER: synapse
      POSTGRES_PASSWORD: ${DB_PASSWORD}
    configs:
      - {source: start_database, target: /recipe/start-database.sh}
      - {source: postgres, target: /recipe/postgres.sh}
    volumes:
      - db:/var/lib/postgresql/data
    tmpfs: [/tmp]
    networks: [database]
    healthcheck:
      # The pg_isready in PATH is a Perl wrapper.
      test: [CMD, /usr/lib/postgresql/15/bin/pg_isready, -q]
      interval: 30s
      start_period: 5m
    mem_limit: 512m

networks:
  database: {internal: true}

volumes:
  db:
  # Synapse does not sync media. After a failover, it would prefer a truncated file to the
  # complete object.
  media: {x-cache: true}

configs:
  settings: {file: ./settings.yaml}
  logging: {file: ./logging.yaml}
  bucket_media: {file: ./bucket_media.py}
  start_database: {file: ./start-database.sh}
  postgres: {file: ./postgres.sh}
  homeserver:
    content: |
      server_name: "${SERVER_NAME}"
      public_baseurl: "${SERVICE_URL_SYNAPSE_8008}"
      # register_new_matrix_user reads the listener and the secret from the same file.
      listeners:
        - port: 8008
          type: http
          bind_addresses: [0.0.0.0]
          x_forwarded: true
          resources: [{names: [client, federation]}]
      registration_shared_secret: "${REGISTRATION_SECRET}"
      macaroon_secret_key: "${MACAROON_SECRET}"
      form_secret: "${FORM_SECRET}"
      # The algorithm, a random key ID, and 32 random bytes.
      signing_key: "ed25519 ${SERVICE_USER_KEYID} ${SERVICE_REALBASE64_SIGNINGKEY}"
      database:
        name: psycopg2
        args: {host: db, dbname: synapse, user: synapse, password: "${DB_PASSWORD}"}
      media_storage_providers:
        - module: bucket_media.Provider
          store_local: true
          store_remote: true
          store_synchronous: true
          config: {bucket: "${MEDIA_BUCKET}"}
      oidc_providers:
        - idp_id: trousseau
          idp_name: Trousseau
          issuer: "${OIDC_ISSUER}"
          client_id: "${OIDC_CLIENT_ID}"
          client_secret: "${OIDC_CLIENT_SECRET}"
          scopes: [openid, profile, email]
          user_mapping_provider:
            config:
              localpart_template: "{{ user.preferred_username }}"
              display_name_template: "{{ user.name }}"
