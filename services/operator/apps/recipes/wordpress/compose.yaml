x-confined: &confined
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

# WordPress runs from the image. Upstream's entry point would copy it to a volume, where a new
# image does not update it.
x-wordpress: &wordpress
  <<: *confined
  image: wordpress:7.2.0-php8.3-apache
  user: www-data
  environment:
    SITE_URL: ${SERVICE_URL_WEB}
    TITLE: ${TITLE}
    ADMINS: ${ADMINS}
    MEDIA_BUCKET: ${MEDIA_BUCKET}
    DB_PASSWORD: ${DB_PASSWORD}
    COOKIE_SECRET: ${COOKIE_SECRET}
  networks: [default, database]
  volumes: ["content:/usr/src/wordpress/wp-content"]
  tmpfs: [/tmp]
  configs:
    - { source: apache, target: /recipe/apache.conf }
    - { source: setup, target: /recipe/setup.php }
    - { source: bucket, target: /recipe/bucket.php }
    - { source: download, target: /recipe/download.php }
    - { source: login, target: /recipe/plugins/login.php }
    - { source: media, target: /recipe/plugins/media.php }
    - { source: settings, target: /usr/src/wordpress/wp-config.php }

services:
  web:
    <<: *wordpress
    entrypoint: [sh, -c, "php /recipe/setup.php && exec apache2 -f /recipe/apache.conf -DFOREGROUND"]
    restart: always
    mem_limit: 768m
    depends_on:
      db: { condition: service_healthy }
    healthcheck:
      test: [CMD, bash, -c, ": </dev/tcp/127.0.0.1/80"]
      start_period: 5m

  cron:
    <<: *wordpress
    entrypoint: [php, /usr/src/wordpress/wp-cron.php]
    x-schedule: "*/5 * * * *"
    mem_limit: 256m
    depends_on:
      web: { condition: service_healthy }

  db:
    <<: *confined
    image: mariadb:10.11.20
    user: mysql
    entrypoint: [bash, /recipe/database.sh]
    environment:
      DB_PASSWORD: ${DB_PASSWORD}
    networks: [database]
    volumes: ["database:/var/lib/mysql"]
    tmpfs: [/tmp]
    configs:
      - { source: database, target: /recipe/database.sh }
    restart: always
    mem_limit: 384m
    stop_grace_period: 30s
    healthcheck:
      test: [CMD, mariadb, --socket=/tmp/socket, --user=mysql, --execute=DO 1, wordpress]
      start_period: 5m

networks:
  database: { internal: true }

volumes:
  content:
  database:

configs:
  apache: { file: ./apache.conf }
  bucket: { file: ./bucket.php }
  database: { file: ./database.sh }
  download: { file: ./download.php }
  login: { file: ./login.php }
  media: { file: ./media.php }
  settings: { file: ./wp-config.php }
  setup: { file: ./setup.php }
