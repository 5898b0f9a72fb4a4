"""A pytest plugin that runs tests without the rules in `REGISTRY_WITHOUT`."""

import os
from collections.abc import Iterator

import pytest

from support.safety_rules import without


@pytest.fixture(autouse=True)
def removed_rules() -> Iterator[None]:
    with without(*os.environ["REGISTRY_WITHOUT"].split()):
        yield
