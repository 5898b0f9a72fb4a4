"""Names and reasons, which other users write, stay plain text in a chat."""

import random
import re
from types import SimpleNamespace

import pytest
from registry_notify.messages import alarm

PIECES = ["\n", "\r", "\u2028", "\u202e", "\x1b", "[here](https://x)", "<https://x|y>", "@all", " "]


def text_of(reason):
    outage = SimpleNamespace(service="web", reason=reason, failed_node="")
    return alarm(SimpleNamespace(datacenter="dc1"), [outage]).text


@pytest.mark.parametrize("seed", range(20))
def test_a_reason_adds_no_line_link_or_mention(seed):
    text = text_of("".join(random.Random(seed).choices(PIECES, k=10)))
    assert text.replace("\u200b", "").isprintable()
    assert not re.search(r"\]\(|<h|@a", text)


def test_an_ordinary_reason_stays():
    assert (
        text_of("Prüfung [db] (2 s): https://x/a")
        == "dc1: web is down: Prüfung [db] (2 s): https://x/a"
    )
