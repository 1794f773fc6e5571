"""An association's bad year. docs/internals/rehearsal.md describes it."""

import os
import time
from contextlib import ExitStack

import pytest

from home import TARGET
from rehearsal import events
from rehearsal.association import Association
from rehearsal.chart import chart
from rehearsal.content import Size

RECIPES = os.environ.get("RECIPES", "mail matrix calls git wordpress postgresql").split()
SIZE = Size(members=200, sites=500, objects=int(os.environ.get("OBJECTS", "1000000")))
QUIET_S = int(os.environ.get("QUIET_SECONDS", "3600"))
GROWTH_MAX = 1.25


def log(line):
    print(time.strftime("%H:%M:%S"), line, flush=True)


@pytest.mark.long
@pytest.mark.timeout(12 * 3600)
def test_association_survives_a_bad_year(tmp_path, rng):
    with ExitStack() as stack:
        club = Association(stack, tmp_path, rng, log)
        club.install(RECIPES)
        club.move_in(SIZE)
        for name in RECIPES:
            club.use_application(name)
        club.volunteer.wait_until_all_clear()
        before = club.usage()

        for event in (
            events.power_cuts, events.blackout,
            events.long_absence, events.dead_disk, events.full_disk,
            events.theft,
            events.bad_update, events.mistaken_deletion,
            events.expiring_certificate, events.changing_addresses,
        ):
            event(club)
        # Before the upgrade, whose restarts would hide a leak.
        events.quiet_time(club, QUIET_S)
        for resource, after in club.usage().items():
            log(change := f"{resource}: from {before[resource]} to {after}")
            club.expect(after <= before[resource] * GROWTH_MAX, change)
        events.rolling_upgrade(club)
        club.check_data()
        events.loss_of_everything(club)
        club.check_data()

        (TARGET / "qemu-tests/availability.svg").write_text(chart(club.events, club.probes))
        assert club.faults == []
