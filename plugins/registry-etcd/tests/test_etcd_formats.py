"""What needs no etcd: the settings, the encoding of messages and the layout of batches."""

import sys
from pathlib import Path
from typing import Any

import msgspec
import pytest

# Import the package from the source tree, so that the tests need no installation.
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from registry_etcd import Settings, wire
from registry_etcd.layout import decode_batch, entries_from


def test_a_condition_on_a_missing_key_names_the_revision_0():
    assert wire.has_revision(b"k", 0) == bytes.fromhex("1002 1a016b 3000")


@pytest.mark.parametrize(("first", "entries"), [(1, b"abc"), (2, b"bc"), (4, b""), (5, b"e")])
def test_a_read_of_batches_ends_at_a_gap(first: int, entries: bytes) -> None:
    stored = {b"log/2": [b"a", b"b"], b"log/3": [b"c"], b"log/5": [b"e"]}
    pairs = [wire.Pair(key, msgspec.msgpack.encode(batch), 1) for key, batch in stored.items()]
    assert b"".join(entries_from(first, [decode_batch(pair) for pair in pairs])) == entries


@pytest.mark.parametrize(
    ("wrong", "reason"),
    [
        ({"endpoints": []}, "length >= 1"),
        ({"endpoints": ["a:2379"]}, "HOST:PORT"),
        ({"endpoints": ["http://a:99999"]}, "HOST:PORT"),
        ({"endpoints": ["http://me:sesame@a:2379"]}, "HOST:PORT"),
        ({"endpoints": ["http://a:1", "https://b:1"]}, "not mix"),
        ({"password": "sesame"}, "set together"),
        ({"key_file": "key"}, "set together"),
        ({"ca_file": "ca"}, "with https"),
    ],
)
def test_wrong_settings_are_rejected(wrong: dict[str, Any], reason: str) -> None:
    with pytest.raises(msgspec.ValidationError, match=reason) as caught:
        msgspec.convert({"endpoints": ["http://[::1]:2379"]} | wrong, Settings)
    assert "sesame" not in str(caught.value)
