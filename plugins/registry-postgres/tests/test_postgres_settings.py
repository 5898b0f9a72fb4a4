"""URLs, and the settings that are refused."""

import sys
from pathlib import Path

import pytest

# Import the package from the source tree, so that the tests need no installation.
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from registry_postgres.settings import DatabaseUrl, Settings, parse_url

URL = "postgresql://me:hunter2@db/main"


def test_the_parts_of_a_url() -> None:
    found = parse_url("postgres://me:a%40/?#:b@one,[::1]:6,%2Frun/main?sslmode=require")
    hosts = ("one", 5432), ("::1", 6), ("/run", 5432)
    assert found == DatabaseUrl(hosts, "me", "a@/?#:b", "main", "require")
    assert parse_url("postgresql://one") == DatabaseUrl(hosts[:1], "", "", "", "")


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"url": "host=db password=hunter2"}, "url must be"),
        ({"url": "postgresql://me:x@hunter2@db"}, "%40"),
        ({"url": "postgresql://me:hunter2/main"}, "url must be"),
        ({"url": "postgresql://db:70000"}, "url must be"),
        ({"url": f"{URL}?password=hunter2"}, "not password"),
        ({"url": f"{URL}?sslmode=yes"}, "sslmode must be"),
        ({"url": f"{URL}?sslmode=verify-ca"}, "needs ca_file"),
        ({"url": f"{URL}?sslmode=disable", "ca_file": "ca"}, "need sslmode verify-full"),
        ({}, "add .sslmode=verify-full"),
        ({"url": f"{URL}?sslmode="}, "add .sslmode=verify-full"),
        ({"url": "postgresql://me:hunter2@%2Frun,127.0.0.1/main"}, "add .sslmode=verify-full"),
        ({"key_file": "key"}, "set together"),
        ({"schema": 'a"; DROP'}, "schema must be"),
    ],
)
def test_wrong_settings_are_refused(changes: dict[str, str], reason: str) -> None:
    with pytest.raises(ValueError, match=reason) as caught:
        Settings(**{"url": URL} | changes)
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize(
    ("changes", "mode"),
    [
        ({"url": f"{URL}?sslmode=disable"}, "disable"),
        ({"ca_file": "ca"}, "verify-full"),
        ({"url": "postgresql://%2Frun%2Fpostgresql/main"}, "prefer"),
    ],
)
def test_a_chosen_mode_or_a_socket_is_accepted(changes, mode):
    assert Settings(**{"url": URL} | changes).sslmode == mode
