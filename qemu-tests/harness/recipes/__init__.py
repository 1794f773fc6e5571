"""For each recipe: `images()`, which builds its images from the real programs; `ANSWERS`, for the
domain of the tests; and a `Client`, which uses it as a member of the group `members`."""

from abc import ABC, abstractmethod
from importlib import import_module
from pathlib import Path

RECIPES = Path(__file__).parents[3] / "services/operator/apps/recipes"
INSTALL_TIMEOUT_S = 900


class RecipeClient(ABC):
    """The application and its site have the name of the recipe.

    A client uses only these parts of a `LoginCluster`: `url`, `issuer`, `request`, `approve`,
    `address`, `outside` and the commands of `cluster[0]`. `ports` maps a port that the recipe
    publishes to the one that the test uses instead. No call repeats a request.
    """

    def __init__(self, cluster, ports=None):
        self.cluster, self.ports = cluster, ports or {}
        self.node = 0
        """The node that gets the next request."""

    def endpoint(self, port):
        return self.cluster.address(self.node), self.ports.get(port, port)

    @abstractmethod
    def log_in(self, name, session):
        """Called once. What it obtains, such as a token, must outlive the session and a restore."""

    @abstractmethod
    def write(self, text):
        """Stores a unique word. Raises unless the application has acknowledged it."""

    @abstractmethod
    def read(self):
        """The set of all stored words, or None if the application stores nothing."""


def install(cluster, name, *options):
    """Installs a recipe of the source tree on the first node, with its test images and `ANSWERS`.
    An `--env=NAME=VALUE` among `options` replaces an answer. Returns the output."""
    module = import_module(f"{__name__}.{name}")
    given = {word.split("=")[1] for word in map(str, options) if word.startswith("--env=")}
    answers = [f"--env={key}={value}" for key, value in module.ANSWERS.items() if key not in given]
    arguments = ["--recipe", RECIPES / name, *module.images(), *answers, *options, "--yes"]
    result = cluster[0].trousseau("app", "install", *arguments, within=INSTALL_TIMEOUT_S)
    assert result.returncode == 0, result.stderr
    return result.stdout
