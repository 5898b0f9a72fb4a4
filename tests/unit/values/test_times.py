"""Points in time as text."""

import pytest

from registry.values.text.times import NO_TIME, time_text


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (time_text(0), NO_TIME),
        (time_text(10_000), "1970-01-01T00:00:10Z"),
        (time_text(10_000, digits_min=3), "1970-01-01T00:00:10.000Z"),
        (time_text(10_500), "1970-01-01T00:00:10.5Z"),
        (time_text(10_000, 5400, 70), "1970-01-01T01:30:10.00000007+01:30"),
        (time_text(1 << 62), "9999-12-31T23:59:59.999Z"),
    ],
)
def test_time_text(text: str, expected: str) -> None:
    assert text == expected
