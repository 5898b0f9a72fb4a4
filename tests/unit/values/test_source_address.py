"""Which connections to other agents get a source address."""

import pytest

from registry.values.wire.source_address import source_address


@pytest.mark.parametrize(("bind", "peer"), [("10.0.0.1", "8.8.4.4"), ("::1", "::1")])
def test_the_bind_address_is_the_source(bind: str, peer: str) -> None:
    assert source_address(bind, peer) == (bind, 0)


@pytest.mark.parametrize(
    "pair",
    ["0.0.0.0 10.0.0.2", ":: fd00::2", "10.0.0.1 fd00::2", "127.0.0.1 10.0.0.2", "10.0.0.1 name"],
)
def test_the_system_chooses_for_a_wildcard_and_where_the_address_does_not_reach(pair: str) -> None:
    assert source_address(*pair.split()) is None
