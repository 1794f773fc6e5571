"""For each recipe: `images()`, which builds its images from the real programs; `ANSWERS`, for the group
`members` and the domain of the tests; and a `Client`, which uses it as a member does."""

from abc import ABC, abstractmethod


class RecipeClient(ABC):
    """The application and its site have the name of the recipe.

    A client uses only these parts of a `LoginCluster`: `url`, `issuer`, `request`, `approve`, `address`,
    `outside` and the commands of `cluster[0]`. `ports` maps a port that the recipe publishes to the
    one that the test uses instead. No call waits for the network for more than 20 s, or repeats a request.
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
        """Stores a unique word, at a low cost in CPU time. Raises unless the application has acknowledged it."""

    @abstractmethod
    def read(self):
        """The set of all stored words, or None if the application stores nothing."""
