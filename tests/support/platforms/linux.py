"""Marks for tests that need what Linux has and macOS lacks."""

import sys

import pytest

from registry.testing.agent_cluster import has_many_loopback_addresses

needs_loopback_addresses = pytest.mark.skipif(
    not has_many_loopback_addresses(), reason="needs all of 127.0.0.0/8 on loopback"
)


def needs_linux(feature: str) -> pytest.MarkDecorator:
    """Return a mark that skips the test on other systems, and names the feature as the reason."""
    return pytest.mark.skipif(sys.platform != "linux", reason=f"needs Linux for {feature}")
