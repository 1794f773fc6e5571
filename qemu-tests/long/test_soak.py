"""The randomised tests in `faults`, run for long enough to reach rare interleavings."""

import pytest

from home import USERS, Home
from test_crash import crash
from test_hour_of_faults import inject_random_faults

FAULTS_S = 600

pytestmark = pytest.mark.long


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("user", USERS)
def test_many_kills_lose_no_acknowledged_write(request, report, user):
    with Home.start(user=user, web_domains=[]) as home:
        crash(home, request.config.getoption("kills"), request.config.getoption("seed"), log=report)


@pytest.mark.timeout(FAULTS_S + 1200)
def test_ten_minutes_of_faults_lose_no_acknowledged_write(report):
    inject_random_faults(FAULTS_S, report)
