# The example that the manual had before the recipe `matrix`. Its installations must stay updatable.
name: matrix

services:
  synapse:
    image: ghcr.io/element-hq/synapse:v1.167.1
    entrypoint: [python, -m, synapse.app.homeserver, --config-path, /config/homeserver.yaml]
    user: "991:991"
    environment:
      PYTHONPATH: /config
    configs:
      - {source: homeserver, target: /config/homeserver.yaml}
      - {source: bucket_media, target: /config/bucket_media.py}
    depends_on:
      db:
        condition: service_healthy
    healthcheck:
      test: [CMD, curl, -fsS, "http://127.0.0.1:8008/health"]
      interval: 2s
      start_period: 5m
    restart: always
    mem_limit: 1g

  db:
    image: postgres:15-bookworm
    command: [postgres, -c, "listen_addresses=*"]
    environment:
      POSTGRES_USER: synapse
      POSTGRES_PASSWORD: ${DB_PASSWORD}
      POSTGRES_INITDB_ARGS: --encoding=UTF8 --locale=C
    volumes:
      - db:/var/lib/postgresql/data
    healthcheck:
      test: [CMD, pg_isready, -q, -h, 127.0.0.1, -U, synapse]
      interval: 2s
      start_period: 5m
    restart: always
    mem_limit: 512m

volumes:
  db:

configs:
  homeserver:
    content: |
      server_name: "${SERVER_NAME:?the domain in user IDs, such as example.org}"
      public_baseurl: "${SERVICE_URL_SYNAPSE_8008}"
      serve_server_wellknown: true
      report_stats: false
      listeners:
        - port: 8008
          type: http
          bind_addresses: [0.0.0.0]
          x_forwarded: true
          resources: [{names: [client, federation]}]
      database:
        name: psycopg2
        args: {host: db, dbname: synapse, user: synapse, password: "${DB_PASSWORD}"}

      enable_registration: false
      registration_shared_secret: "${REGISTRATION_SECRET}"
      macaroon_secret_key: "${MACAROON_SECRET}"
      form_secret: "${FORM_SECRET}"
      # The algorithm, a random key ID, and 32 random bytes.
      signing_key: "ed25519 ${SERVICE_USER_KEYID} ${SERVICE_REALBASE64_SIGNINGKEY}"

      # Fetch the keys of other homeservers from them, not from a notary.
      trusted_key_servers: []
      # A host that has only IPv6 resolves to a substitute in these ranges, which Synapse blocks by
      # default. The node refuses private destinations instead.
      ip_range_whitelist: [198.18.0.0/15, 127.128.0.0/9]

      # Only a cache, and deliberately not a volume: Synapse does not fsync media, so after a
      # failover it could prefer a truncated file to the complete object.
      media_store_path: /var/tmp/media
      media_storage_providers:
        - module: bucket_media.Provider
          store_local: true
          store_remote: true
          store_synchronous: true
          config: {bucket: "${MEDIA_BUCKET:-matrix-media}"}

  bucket_media:
    content: |
      """Stores Synapse's media in a bucket. The official image has no S3 client."""

      import hashlib
      import hmac
      import os
      import shutil
      import subprocess
      import tempfile
      import time
      from urllib.error import HTTPError
      from urllib.parse import quote, urlsplit
      from urllib.request import Request, urlopen

      from synapse.media.media_storage import FileResponder
      from synapse.media.storage_provider import StorageProvider

      # The option --bucket sets these.
      ENDPOINT = os.environ["AWS_ENDPOINT_URL"]
      ACCESS_KEY = os.environ["AWS_ACCESS_KEY_ID"]
      SECRET_KEY = os.environ["AWS_SECRET_ACCESS_KEY"]


      def send(method, path, body=None):
          """Sends a request with AWS Signature Version 4."""
          path, now = quote(path), time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
          digest = hashlib.sha256(body or b"").hexdigest()
          headers = {"host": urlsplit(ENDPOINT).netloc, "x-amz-content-sha256": digest, "x-amz-date": now}
          names, scope = ";".join(headers), f"{now[:8]}/us-east-1/s3/aws4_request"
          lines = [method, path, "", *map(":".join, headers.items()), "", names, digest]
          text = "\n".join(["AWS4-HMAC-SHA256", now, scope, hashlib.sha256("\n".join(lines).encode()).hexdigest()])
          signature = f"AWS4{SECRET_KEY}".encode()
          for part in [*scope.split("/"), text]:
              signature = hmac.digest(signature, part.encode(), "sha256")
          headers["authorization"] = (
              f"AWS4-HMAC-SHA256 Credential={ACCESS_KEY}/{scope}, SignedHeaders={names}, Signature={signature.hex()}"
          )
          headers["content-type"] = "application/octet-stream"
          return urlopen(Request(ENDPOINT + path, body, headers, method=method), timeout=60)


      class Provider(StorageProvider):
          def __init__(self, hs, config):
              self.hs, self.bucket, self.cache = hs, config["bucket"], hs.config.media.media_store_path
              try:
                  send("HEAD", f"/{self.bucket}").close()
              except HTTPError as error:
                  raise RuntimeError(f"bucket {self.bucket}: {error}; MEDIA_BUCKET must match --bucket") from None

          async def store_file(self, path, file_info):
              await self.hs.get_module_api().defer_to_thread(self.upload, path)

          async def fetch(self, path, file_info):
              file = await self.hs.get_module_api().defer_to_thread(self.download, path)
              return file and FileResponder(self.hs, file)

          def upload(self, path):
              with open(os.path.join(self.cache, path), "rb") as file:
                  send("PUT", f"/{self.bucket}/{path}", file.read()).close()
              # Synapse needs the local file only while it creates the thumbnails.
              subprocess.run(["find", self.cache, "-type", "f", "-mmin", "+10", "-delete"])

          def download(self, path):
              try:
                  response = send("GET", f"/{self.bucket}/{path}")
              except HTTPError as error:
                  if error.code == 404:
                      return None
                  raise
              file = tempfile.TemporaryFile(dir=self.cache)
              with response:
                  shutil.copyfileobj(response, file)
                  if response.length:
                      raise OSError(f"incomplete download of {path}")
              file.seek(0)
              return file
