"""The types of the table. A column is an operation, and a row is a kind of thing."""

from collections.abc import Callable
from dataclasses import dataclass, field


@dataclass
class Check:
    kind: type
    outcome: str
    """`works`, or `refused`: the command fails with a reason, and changes nothing. A refusal is
    acceptable only where the documentation promises nothing."""
    run: Callable
    """Takes a thing of this kind."""


@dataclass
class Column:
    name: str
    scenario: Callable | None = None
    """For an operation on a whole cluster: a context manager that creates one thing of each kind,
    performs the operation, and yields the things by kind. Without a scenario, each check gets a new
    thing on the shared node, and performs the operation itself."""
    checks: list[Check] = field(default_factory=list)
    reasons: dict[type, str] = field(default_factory=dict)
    """Why the operation has no meaning for a kind."""

    def works(self, *kinds):
        return self._decorator(kinds, "works")

    def refused(self, *kinds):
        return self._decorator(kinds, "refused")

    def no_meaning(self, kind, reason):
        self.reasons[kind] = reason

    def _decorator(self, kinds, outcome):
        def add(run):
            self.checks += [Check(kind, outcome, run) for kind in kinds]
            return run

        return add

    def cell(self, kind):
        """The entry in the table; None if the cell is missing or contradicts itself."""
        outcomes = {check.outcome for check in self.checks if check.kind is kind}
        if self.reasons.get(kind):
            return None if outcomes else "no meaning"
        return "works" if "works" in outcomes else next(iter(outcomes), None)
