"""The recipe `postgresql`. It publishes no port, so tests install it with `--listen`."""

from contextlib import closing
from pathlib import Path

import pg8000.native

from images import PATH, add, build, conda, copied, fingerprint, layer
from recipes import RecipeClient

ANSWERS = {}


def image(version, *layers):
    """`layers` have the programs, at the paths of the official image."""
    data, major = "/var/lib/postgresql/data", version.partition(".")[0]
    return build(
        f"postgres:{version}-bookworm",
        *layers,
        command=["postgres"],
        ports=["5432/tcp"],
        volumes={data: "postgres"},
        users={"postgres": (999, "/var/lib/postgresql")},
        Env=[f"PATH=/usr/lib/postgresql/{major}/bin:{PATH}", f"PGDATA={data}"],
        StopSignal="SIGINT",
    )


def images():
    prefix = conda("postgresql=17.9", dependencies=True)
    files = {f"usr/lib/postgresql/17/{name}": prefix / name for name in ("bin", "lib", "share")}
    # The programs look for their files where conda has unpacked them.
    original = Path(f"{prefix.parent}.partial", prefix.name).relative_to("/")

    def link(tar):
        for parent in reversed(original.parents[:-1]):
            add(tar, str(parent), None)
        add(tar, str(original), Path("/usr/lib/postgresql/17"))

    return [image("17.12", copied("postgresql", files), layer(f"postgresql-link-{fingerprint(original)}", link))]


def run_database_script(home, *arguments):
    return home.trousseau("app", "exec", "postgresql", "--", "bash", "/recipe/database.sh", *arguments, within=120)


class Client(RecipeClient):
    """An application with a database of its own."""

    def log_in(self, name, session):
        self.name = name.replace("-", "_").replace(".", "_")
        result = run_database_script(self.cluster[0], self.name)
        assert result.returncode == 0, result.stderr
        self.password = result.stdout.strip()
        self.query("create table if not exists words (word text)")

    def connect(self, **changes):
        host, port = self.endpoint(5432)
        login = {"user": self.name, "database": self.name, "password": self.password} | changes
        return closing(pg8000.native.Connection(host=host, port=port, timeout=20, ssl_context=False, **login))

    def query(self, statement, **parameters):
        with self.connect() as connection:
            return connection.run(statement, **parameters)

    def write(self, text):
        self.query("insert into words values (:text)", text=text)

    def read(self):
        return {word for [word] in self.query("select word from words")}
