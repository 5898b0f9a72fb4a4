"""Each test of the config server also checks the table of a rollout's states."""

from collections.abc import Iterator
from unittest.mock import Mock, patch

import pytest

from registry.features.appconfig.rollouts import transitions


@pytest.fixture(autouse=True)
def illegal_transitions() -> Iterator[Mock]:
    with patch.object(transitions, "logger") as logger:
        yield logger.error
    logger.error.assert_not_called()
