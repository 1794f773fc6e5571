# PostgreSQL for the applications that have --use. See docs/recipes/postgresql.md.
services:
  db:
    image: postgres:17.12-bookworm
    entrypoint: [bash, /recipe/start.sh]
    user: "999:999"
    environment:
      PGDATA: /var/lib/postgresql/data/main
      PGHOST: /tmp
    configs:
      - {source: start, target: /recipe/start.sh}
      - {source: postgres, target: /recipe/postgres.sh}
      - {source: database, target: /recipe/database.sh}
      - {source: access, target: /recipe/pg_hba.conf}
    volumes:
      - db:/var/lib/postgresql/data
    tmpfs: [/tmp]
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    healthcheck:
      # The pg_isready in PATH is a Perl wrapper.
      test: [CMD, /usr/lib/postgresql/17/bin/pg_isready, -q]
      interval: 30s
      start_period: 5m
    restart: always
    stop_grace_period: 40s
    shm_size: 128m
    mem_limit: ${MEMORY:-512m}

volumes:
  db:

configs:
  start: {file: ./start.sh}
  postgres: {file: ./postgres.sh}
  database: {file: ./database.sh}
  access: {file: ./pg_hba.conf}
