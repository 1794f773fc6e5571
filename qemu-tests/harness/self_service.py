"""The workload for the system-call profiles of `self-service` and `monitor`."""

from collections.abc import Sequence
from pathlib import Path

from console import command, console_options, result, scrape
from home import Home
from logins import new_user


def exercise_self_service(learner: Path, inside: Sequence[str]) -> str:
    """Runs the commands of a user, and a scrape. Returns the log."""
    with Home.start(built=learner / "trousseau", inside=inside, options=console_options()) as home:
        session = new_user(home, "ana")
        for line in "whoami", "bucket create own", "bucket key add own phone", "explain own/a", "bucket --help":
            result(home, session, *line.split())
        assert "denied" in command(home, session, "status")
        assert scrape(home, home.ready)[0] == 200 and home.run_json("findings")["node"]
        assert home.stop(60) == 0
        return home.log()
