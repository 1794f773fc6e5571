"""DuckDB writes and queries Parquet and CSV files in a bucket."""

import os
from importlib.resources import files
from urllib.parse import urlsplit

import duckdb

bucket = os.environ["BUCKET"]
db = duckdb.connect()
# Loads the extension from its Python package, because `INSTALL httpfs` would download it.
(extension,) = files("duckdb_extension_httpfs").glob("extensions/*/httpfs.duckdb_extension")
db.load_extension(str(extension))
key, secret = os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"]
db.execute(
    f"""CREATE SECRET (TYPE s3, KEY_ID '{key}', SECRET '{secret}',
        ENDPOINT '{urlsplit(os.environ["AWS_ENDPOINT_URL"]).netloc}', URL_STYLE 'path', USE_SSL false)"""
)
db.execute(f"COPY (SELECT i, 'Grüße ' || i AS t FROM range(300000) r(i)) TO 's3://{bucket}/a b/t.parquet'")
assert db.execute(f"SELECT count(*), max(t) FROM 's3://{bucket}/a b/*.parquet'").fetchone() == (300000, "Grüße 99999")
parts = "SELECT i, i % 3 AS part FROM range(9) r(i)"
db.execute(f"COPY ({parts}) TO 's3://{bucket}/parts' (FORMAT csv, PARTITION_BY part)")
assert db.execute(f"SELECT sum(i) FROM read_csv('s3://{bucket}/parts/*/*.csv')").fetchone() == (36,)
