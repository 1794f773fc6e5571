"""The workload for the profiles of fetcher, unpacker, archive-reader and compose-reader."""

import os
import subprocess
from pathlib import Path

from guests import HTTPD, image, install
from home import Home
from mock_registry import environment, serving


def exercise_installer_jobs(learner: Path, directory: Path) -> str:
    """Installs a Compose file with a pulled image, and a program. Returns the reports."""
    directory.mkdir()
    lower = {"old/deep/file": b"", "var/www/page": b"", "srv": Path("var/../var/www/")}
    file = image(directory / "image.tar", HTTPD, lower, {".wh.old": b"", "var/www/page": b"replaced"})
    (directory / "sparse").touch()
    os.truncate(directory / "sparse", 1 << 20)
    os.link(directory / "sparse", directory / "link")
    subprocess.run(["tar", "cSf", "more.tar", "sparse", "link"], cwd=directory, check=True)
    with (
        serving("127.0.0.1", file) as registry,
        Home.start(built=learner / "trousseau", inside=["nice", "-n", "-3", *environment(directory)]) as home,
    ):
        registry.failures = 1
        (directory / ".env").write_text(f"IMAGE={registry.address}/box\n")
        (directory / "compose.yaml").write_text("services: {box: {image: $IMAGE, environment: [A=$DB_PASSWORD]}}")
        install(home, "pulled", directory / "compose.yaml")
        install(home, "single", image(file, HTTPD), directory / "more.tar", "--single-user")
        assert home.stop(60) == 0
        return home.log()
