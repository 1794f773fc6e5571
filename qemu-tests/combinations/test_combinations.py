"""Tries each operation on each kind of thing, because faults gather where two features meet.

A check looks at the effect as a visitor, a client or a member sees it. It reads a command's
message only for the reason of a refusal. A new kind in `things.KINDS`, or a new module in
`operations`, needs all of its cells. `-k snapshot-Site` runs one cell."""

import importlib
import pkgutil
from contextlib import closing

import pytest

from . import operations
from .things import KINDS
from .world import World

MODULES = [f"{operations.__name__}.{module.name}" for module in pkgutil.iter_modules(operations.__path__)]
COLUMNS = [importlib.import_module(module).column for module in MODULES]
CHECKS = [
    pytest.param(column.scenario, check, id=f"{column.name}-{check.kind.__name__}-{check.run.__name__}")
    for column in sorted(COLUMNS, key=lambda column: column.scenario is not None)
    for check in column.checks
]


@pytest.fixture(scope="module")
def stage(request):
    """A function that runs a check. Consecutive checks with the same scenario share it."""
    if request.param:
        with request.param() as things:
            yield lambda check: check.run(things[check.kind])
        return

    def run_on_new_thing(check):
        with closing(world.cleanup):
            check.run(check.kind(world))

    with World(with_authority=True) as world:
        world.start()
        yield run_on_new_thing


def test_no_cell_is_missing(report):
    for column in COLUMNS:
        report(f"{column.name}: " + ", ".join(f"{kind.__name__} {column.cell(kind)}" for kind in KINDS))
    assert [(column.name, kind.__name__) for column in COLUMNS for kind in KINDS if not column.cell(kind)] == []


@pytest.mark.parametrize("stage, check", CHECKS, indirect=["stage"], scope="module")
def test_cell(stage, check):
    stage(check)
