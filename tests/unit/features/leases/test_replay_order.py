"""The order in which an agent registers lost leases again."""

from unittest.mock import Mock

from registry.features.leases.relay import _in_turns


def test_neither_a_neighbour_nor_a_large_service_delays_a_small_one() -> None:
    theirs = [((f"evil{number}", "a"), Mock(token="theirs")) for number in range(5)]
    large = [(("shop", str(number)), Mock(token="ours")) for number in range(5)]
    order = _in_turns([*theirs, *large, (("mail", "a"), Mock(token="ours"))])
    assert [name for (name, _), _ in order][:4] == ["evil0", "shop", "evil1", "mail"]
