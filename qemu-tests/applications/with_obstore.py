"""obstore, a client written in Rust: non-ASCII keys, metadata, conditional writes and ranges."""

import os

import obstore
from obstore.exceptions import AlreadyExistsError
from obstore.store import S3Store

store = S3Store(os.environ["BUCKET"], endpoint=os.environ["AWS_ENDPOINT_URL"], client_options={"allow_http": True})
obstore.put(store, "a b/ü", b"hello", attributes={"Content-Type": "text/plain", "who": "me"})
assert obstore.get(store, "a b/ü").bytes() == b"hello"
assert bytes(obstore.get_range(store, "a b/ü", start=1, end=3)) == b"el"
try:
    obstore.put(store, "a b/ü", b"other", mode="create")
except AlreadyExistsError:
    pass
else:
    raise AssertionError("an existing object was replaced")
obstore.put(store, "large", b"x" * (12 << 20))
obstore.copy(store, "large", "copy")
assert sorted(meta["path"] for batch in obstore.list(store) for meta in batch) == ["a b/ü", "copy", "large"]
obstore.delete(store, ["large", "copy"])
