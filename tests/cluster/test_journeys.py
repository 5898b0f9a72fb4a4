"""A write and a service file pass few files, so that a newcomer can follow them."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

from support import journeys


@pytest.mark.alone  # on a busy machine, a heartbeat fires during every write
def test_journeys_are_short() -> None:
    output = subprocess.check_output([sys.executable, journeys.__file__], text=True)
    files = dict(re.findall(r"^(.+): (\d+) files$", output, re.MULTILINE))
    assert 0 < int(files["PUT /v1/kv/foo"]) <= 28, output
    assert 0 < int(files["a service file"]) <= 40, output
