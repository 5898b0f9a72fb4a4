"""Errors keep type, text and fields on the wire; unknown ones become the nearest known class."""

import msgspec
import pytest

from registry import errors
from registry.rpc.faults import Fault, error_of, fault_of

ERRORS = [
    errors.NoLeader(),
    errors.NotLeader("server-2"),
    errors.NotLeader(None),
    errors.CommandRefused("no", "conflict"),
    errors.Overloaded("busy"),
    errors.OutcomeUnknown("outcome unknown: leadership was lost"),
    errors.Unreachable("127.0.0.1:1", "refused"),
    errors.ConfigError("wrong", file="a.json", field="ports"),
    errors.PluginError("history", "registry_http_routes", "boom"),
    errors.RegistryError("plain"),
    errors.TooLarge(""),
]


@pytest.mark.parametrize("error", ERRORS, ids=lambda error: type(error).__name__)
def test_an_error_arrives_unchanged(error: errors.RegistryError) -> None:
    raw = msgspec.msgpack.encode(fault_of(error))
    there = error_of(msgspec.msgpack.decode(raw, type=Fault))
    assert type(there) is type(error)
    assert str(there) == str(error)
    assert vars(there) == vars(error)


def test_every_registry_error_can_be_sent() -> None:
    kinds = {
        kind
        for kind in vars(errors).values()
        if isinstance(kind, type) and issubclass(kind, errors.RegistryError)
    }
    for kind in kinds:
        names = tuple(each.__name__ for each in kind.__mro__[:-2])
        assert type(error_of(Fault(names, "text"))) is kind


def test_an_error_of_a_newer_version_becomes_the_nearest_known_one() -> None:
    fault = Fault(("LicenceExpired", "Rejected", "RegistryError"), "expired", {"since": 3})
    error = error_of(fault)
    assert type(error) is errors.Rejected
    assert str(error) == "expired"


def test_only_registry_errors_are_raised() -> None:
    assert type(error_of(Fault(("SystemExit",), "stop"))) is errors.RegistryError


def test_fields_that_are_not_plain_data_are_left_out() -> None:
    error = errors.Rejected("no")
    vars(error).update(handle=object(), count=1 << 70)
    assert fault_of(error).fields == {}


def test_an_error_text_with_undecodable_bytes_can_be_sent() -> None:
    fault = fault_of(errors.CommandRefused("a\udcff", "conflict"))
    there = error_of(msgspec.msgpack.decode(msgspec.msgpack.encode(fault), type=Fault))
    assert str(there) == "a?"
