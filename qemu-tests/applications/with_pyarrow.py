"""PyArrow's built-in S3 file system writes and reads a partitioned dataset."""

import os

import pyarrow as pa
import pyarrow.dataset as ds
from pyarrow import fs

bucket = os.environ["BUCKET"]
s3 = fs.S3FileSystem(
    endpoint_override=os.environ["AWS_ENDPOINT_URL"], allow_bucket_creation=True, allow_bucket_deletion=True
)
table = pa.table({"i": range(100_000), "part": [i % 3 for i in range(100_000)]})
ds.write_dataset(table, f"{bucket}/set", format="parquet", partitioning=["part"], filesystem=s3)
read = ds.dataset(f"{bucket}/set", filesystem=s3, partitioning=["part"]).to_table(filter=ds.field("part") == 2)
assert read.num_rows == 33_333
with s3.open_output_stream(f"{bucket}/large") as file:
    for _ in range(12):
        file.write(b"x" * (1 << 20))
assert s3.get_file_info(f"{bucket}/large").size == 12 << 20
s3.create_dir(f"{bucket}-new")
s3.delete_dir(f"{bucket}-new")
s3.delete_dir_contents(f"{bucket}/set")
assert [info.path for info in s3.get_file_info(fs.FileSelector(f"{bucket}", recursive=False))] != []
