x-confined: &confined
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

# Nextcloud runs from the image. Upstream's entry point would copy it to the replicated volume,
# and open the setup wizard after an interrupted first start.
x-nextcloud: &nextcloud
  <<: *confined
  image: nextcloud:34.0.7-apache
  user: www-data
  working_dir: /usr/src/nextcloud
  environment:
    NEXTCLOUD_CONFIG_DIR: /state/config
    SITE_URL: ${SERVICE_URL_WEB}
    FILES_BUCKET: ${FILES_BUCKET}
    DB_PASSWORD: ${DB_PASSWORD}
    TMPDIR: /scratch
  networks: [default, database]
  volumes:
    - state:/state
    - apps:/usr/src/nextcloud/store_apps
    - scratch:/scratch
  tmpfs: [/tmp]
  configs:
    - { source: apache, target: /recipe/apache.conf }
    - { source: settings, target: /recipe/recipe.config.php }
    - { source: start, target: /recipe/start.sh }

services:
  web:
    <<: *nextcloud
    entrypoint: [bash, /recipe/start.sh]
    restart: always
    mem_limit: 1g
    depends_on:
      db: { condition: service_healthy }
    healthcheck:
      test: [CMD, bash, -c, ": </dev/tcp/127.0.0.1/80"]
      start_period: 30m

  cron:
    <<: *nextcloud
    entrypoint: [php, cron.php]
    x-schedule: "*/5 * * * *"
    mem_limit: 512m
    depends_on:
      web: { condition: service_healthy }

  db:
    <<: *confined
    image: postgres:17.12-bookworm
    user: postgres
    entrypoint: [bash, /recipe/database.sh]
    environment:
      PGDATA: /var/lib/postgresql/data/main
      PGHOST: /tmp
      DB_PASSWORD: ${DB_PASSWORD}
    networks: [database]
    volumes: ["database:/var/lib/postgresql/data"]
    tmpfs: [/tmp]
    configs:
      - { source: database, target: /recipe/database.sh }
      - { source: postgres, target: /recipe/postgres.sh }
    restart: always
    mem_limit: 512m
    stop_grace_period: 30s
    healthcheck:
      test: [CMD, /usr/lib/postgresql/17/bin/pg_isready, -q]
      start_period: 5m

networks:
  database: { internal: true }

volumes:
  apps:
  database:
  scratch: { x-cache: true }
  state:

configs:
  apache: { file: ./apache.conf }
  database: { file: ./database.sh }
  postgres: { file: ./postgres.sh }
  settings: { file: ./recipe.config.php }
  start: { file: ./start.sh }
