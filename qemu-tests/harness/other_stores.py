"""A real Garage and a real MinIO: the stores that users migrate from."""

import json
import os
import shutil
import socket
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from conda import conda_program
from home import CONDA, s3_client, wait_until
from ports import free_port
from wires import clients_address, mesh_address


class OtherStore:
    """A server with new data, which runs within a `with` block. `s3` is a client with all rights,
    and `environment` holds its key in `AWS_*` variables."""

    def __init__(self, port, access_key, secret_key, region, host="127.0.0.1"):
        self.directory = Path(tempfile.mkdtemp(prefix="trousseau-other-"))
        self.host, self.port, self.url = host, port, f"http://{host}:{port}"
        self.access_key, self.secret_key = access_key, secret_key
        self.s3 = s3_client(self.url, access_key, secret_key, region)
        self.environment = {
            "AWS_ENDPOINT_URL": self.url, "AWS_REGION": region,
            "AWS_ACCESS_KEY_ID": access_key, "AWS_SECRET_ACCESS_KEY": secret_key,
        }
        self.tool_environment = {"PATH": f"{CONDA / 'bin'}:{os.environ['PATH']}", "HOME": str(self.directory)}
        self.server = None

    def __enter__(self):
        try:
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.stop()
        shutil.rmtree(self.directory)

    def launch(self, *args):
        def listens():
            assert self.server.poll() is None, log.read_text()
            with suppress(OSError), socket.create_connection((self.host, self.port)):
                return True

        log = self.directory / "log"
        with log.open("ab") as output:
            self.server = subprocess.Popen(args, env=self.tool_environment, stdout=output, stderr=output)
        wait_until(listens, 60, log.read_text)

    def stop(self):
        if self.server:
            self.server.kill()
            self.server.wait()

    def run(self, *args):
        """Runs one of the store's own tools, and returns its output."""
        done = subprocess.run(args, env=self.tool_environment, capture_output=True, text=True, timeout=120)
        assert done.returncode == 0, (args, done.stderr)
        return done.stdout


class Garage(OtherStore):
    """A Garage that serves web sites on `web_port`, as BUCKET.web.test or by bucket name."""

    def __init__(self, host="127.0.0.1", rpc_host="127.0.0.1", copies=1):
        super().__init__(free_port(1, 2), "GK" + "1" * 24, "2" * 64, "garage", host)
        self.web_port = self.port + 2
        config = self.directory / "garage.toml"
        config.write_text(f"""\
metadata_dir = "{self.directory}/metadata"
data_dir = "{self.directory}/data"
replication_factor = {copies}
rpc_bind_addr = "{rpc_host}:{self.port + 1}"
rpc_public_addr = "{rpc_host}:{self.port + 1}"
rpc_secret = "{"ab" * 32}"
s3_api = {{s3_region = "garage", api_bind_addr = "{host}:{self.port}"}}
s3_web = {{bind_addr = "127.0.0.1:{self.web_port}", root_domain = ".web.test"}}
""")
        self.tool_environment |= {"GARAGE_CONFIG_FILE": str(config), "RUST_LOG": "error"}

    def start(self):
        self.launch(conda_program("garage"), "server")
        self.configure([self.cli("node", "id", "-q")])

    def configure(self, nodes):
        """Gives each node its own zone, and creates the key."""
        for zone, node in enumerate(nodes):
            self.cli("layout", "assign", "-z", f"z{zone}", "-c", "1G", node[:16])
        self.cli("layout", "apply", "--version", "1")
        self.cli("key", "import", "--yes", "-n", "admin", self.access_key, self.secret_key)

    def cli(self, *args):
        return self.run("garage", *args)

    def api(self, call, **fields):
        """Calls the admin API."""
        return json.loads(self.cli("json-api", call, json.dumps(fields or None)))

    def create_bucket(self, name):
        """Creates a bucket that `s3` owns."""
        self.cli("bucket", "create", name)
        self.cli("bucket", "allow", "--read", "--write", "--owner", name, "--key", self.access_key)


@contextmanager
def garage_cluster(homes, bucket):
    """Runs a Garage in each network of `homes`, with a copy on each. Yields the first."""
    with ExitStack() as stack:
        stores, nodes = [], []
        for number in range(len(homes.networks)):
            store = stack.push(Garage(clients_address(number), mesh_address(number), len(homes.networks)))
            with homes.network_of(number):
                store.launch(conda_program("garage"), "server")
                for node in nodes:
                    store.cli("node", "connect", node)
                nodes.append(store.cli("node", "id", "-q").strip())
            stores.append(store)
        with homes.network_of(0):
            wait_until(lambda: stores[0].api("GetClusterHealth")["connectedNodes"] == len(nodes), 120, "all connect")
            stores[0].configure(nodes)
            stores[0].create_bucket(bucket)
        yield stores[0]


class Minio(OtherStore):
    """A MinIO server, with the `mc` alias `old`."""

    def __init__(self):
        super().__init__(free_port(), "admin", "admin-secret", "us-east-1")
        self.tool_environment |= {
            "MINIO_ROOT_USER": self.access_key, "MINIO_ROOT_PASSWORD": self.secret_key,
            "MINIO_UPDATE": "off", "MINIO_CALLHOME_ENABLE": "off", "MINIO_BROWSER": "off",
            "MC_HOST_old": f"http://{self.access_key}:{self.secret_key}@127.0.0.1:{self.port}",
        }

    def start(self):
        self.launch(conda_program("minio"), "server", "--address", f"127.0.0.1:{self.port}", self.directory / "data")
        self.run("mc", "ready", "old")
