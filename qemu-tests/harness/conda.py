"""The programs from conda-forge, which only micromamba can install."""

import os
import shutil

import pytest

from home import CONDA


def require_micromamba(needed_for):
    """Skips the test if micromamba is missing. In CI, the test fails instead."""
    if not shutil.which("micromamba"):
        end = pytest.fail if os.environ.get("CI") else pytest.skip
        end(f"needs micromamba to install {needed_for}")


def conda_program(name):
    """The path of a program that scripts/install has installed."""
    path = CONDA / "bin" / name
    if not path.exists():
        require_micromamba(name)
    return path
