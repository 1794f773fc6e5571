"""Sets the password of a site."""

import base64
import subprocess
from contextlib import contextmanager

from home import program

PASSWORD = "correct horse"
CREDENTIALS = {"authorization": "Basic " + base64.b64encode(f"visitor:{PASSWORD}".encode()).decode()}


def set_password(home, site, *options, fails=False):
    """Returns the output of the command."""
    command = [program(), "--data", home.data, "site", "password", "--site", site, *options]
    result = subprocess.run(command, input=PASSWORD, capture_output=True, text=True, timeout=120)
    assert bool(result.returncode) == fails, result
    return result.stdout + result.stderr


@contextmanager
def protected(home, site):
    """The site has the password during the `with` block."""
    set_password(home, site)
    try:
        yield
    finally:
        home.run_json("site", "password", "--site", site, "--none")
