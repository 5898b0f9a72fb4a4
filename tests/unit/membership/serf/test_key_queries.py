"""Key queries: how a member executes them, and how the asker counts the answers."""

from base64 import b64encode

import pytest

from registry.membership.serf import key_queries
from registry.membership.serf.key_queries import encode_truncated, execute, tally
from registry.membership.serf.messages import JoinIntent, KeyRequest, KeyResponse, decode, encode
from registry.membership.swim.crypto import Keyring

A = b"a" * 16
B = b"b" * 16


def request(key: bytes = b"") -> bytes:
    return encode(KeyRequest(key))


@pytest.mark.parametrize(
    ("name", "key", "after"),
    [
        pytest.param(key_queries.INSTALL, b"c" * 16, [A, B, b"c" * 16], id="install"),
        pytest.param(key_queries.USE, B, [B, A], id="use"),
        pytest.param(key_queries.REMOVE, B, [A], id="remove"),
    ],
)
def test_a_key_query_changes_the_keyring(name: str, key: bytes, after: list[bytes]) -> None:
    ring = Keyring([A, B])
    assert execute(name, request(key), ring) == KeyResponse(True)
    assert list(ring.keys) == after


def test_a_list_query_returns_the_keys() -> None:
    first, second = (b64encode(key).decode() for key in (A, B))
    assert execute(key_queries.LIST, request(), Keyring([A, B])) == KeyResponse(
        True, "", (first, second), first
    )


@pytest.mark.parametrize(
    ("name", "payload", "message"),
    [
        pytest.param(key_queries.INSTALL, request(b"x"), "key size must be", id="wrong size"),
        pytest.param(key_queries.REMOVE, request(A), "Removing the primary key", id="primary"),
        pytest.param(key_queries.USE, b"", "no such type", id="nothing"),
        pytest.param(key_queries.USE, encode(JoinIntent(1, "x")), "not a key request", id="other"),
    ],
)
def test_a_refused_key_query_says_why(name: str, payload: bytes, message: str) -> None:
    response = execute(name, payload, Keyring([A]))
    assert not response.result
    assert message in response.message


def test_a_member_without_a_keyring_says_so() -> None:
    response = execute(key_queries.LIST, request(), None)
    assert response == KeyResponse(False, key_queries.NO_KEYRING)


def test_a_list_that_does_not_fit_is_cut_and_says_so() -> None:
    whole = KeyResponse(True, "", tuple(f"key-{n:020}" for n in range(100)), "key-0")
    encoded = encode_truncated(whole, 900)
    assert len(encoded) <= 900
    cut = decode(encoded)
    assert isinstance(cut, KeyResponse)
    assert cut.keys == whole.keys[: len(cut.keys or ())] if whole.keys else False
    assert f"showing first {len(cut.keys or ())} of 100 keys" in cut.message
    assert encode_truncated(whole, 10_000) == encode(whole)


def test_the_answers_are_counted() -> None:
    answers = {
        "alpha": encode(KeyResponse(True, "", ("A", "B"), "A")),
        "beta": encode(KeyResponse(True, "", ("A",), "A")),
        "gamma": encode(KeyResponse(False, "no ring")),
        "delta": b"\x99",
        "epsilon": encode(JoinIntent(1, "x")),
    }
    result = tally(6, answers)
    assert (result.answers, result.errors, result.is_complete) == (5, 3, False)
    assert result.keys == {"A": 2, "B": 1}
    assert result.primary_keys == {"A": 2}
    assert set(result.messages) == {"gamma", "delta", "epsilon"}


def test_a_result_is_complete_if_all_nodes_answered_without_an_error() -> None:
    fine = encode(KeyResponse(True))
    assert tally(1, {"alpha": fine}).is_complete
    assert not tally(2, {"alpha": fine}).is_complete
