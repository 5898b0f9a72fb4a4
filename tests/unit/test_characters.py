"""The table has the characters of Unicode 14, on every Python."""

import hashlib
import random
import sys

import pytest

from registry import characters
from registry.acl.rules import parse_rules
from registry.characters import SPACES, TextPattern, as_text, fold, is_printable, upper
from registry.redaction import redact_url, redact_urls
from support.inputs.new_characters import CAPITAL, HAN

EVERYTHING = "".join(map(chr, range(sys.maxunicode + 1)))
#: Without the planes that have only private characters, or none.
USED = EVERYTHING[:0x33000] + EVERYTHING[0xE0000:0xE1000]


@pytest.mark.parametrize(
    ("name", "folded"),
    [
        ("Web-1", "web-1"),
        ("GRÖẞE-Ü", "größe-ü"),
        ("订单-API", "订单-api"),
        ("ΟΔΟΣ ΣΑΣ", "οδος σας"),
        ("İ", "i\u0307"),
        (CAPITAL + HAN, CAPITAL + HAN),
    ],
)
def test_names_fold_as_in_unicode_14(name: str, folded: str) -> None:
    assert fold(name) == folded


def properties(lower: str, capitals: str, classes: list[list[str]]) -> str:
    return hashlib.sha256(ascii((lower, capitals, classes)).encode()).hexdigest()[:16]


@pytest.mark.slow
def test_the_table_never_changes() -> None:
    """The digest is what the methods of `str` and `re` give in Python 3.11."""
    old = "".join(each for each in USED if not characters.first_newer(each))
    sigmas = "".join(f" {each}Σ a{each}Σ aΣ{each}" for each in old)
    patterns = [TextPattern(each).for_text(old) for each in (r"\w+", r"[^\W\d]+", r"\s+", r"\D+")]
    classes = [[*filter(is_printable, old)], *(each.findall(old) for each in patterns)]
    assert properties(fold(USED + sigmas), upper(USED), classes) == "715c179dc48444f5"


def test_white_space_is_the_same_in_this_python() -> None:
    assert "".join(filter(str.isspace, USED)) == SPACES


def test_data_is_shown_as_python_shows_it_in_unicode_14() -> None:
    rng = random.Random(1)
    for _ in range(300):
        text = "".join(rng.choices("'\"\\xe9ü订\n\xa0\xad\U0001f600", k=5))
        value = [text, {text: (text.encode(), 1.5, None)[rng.randrange(3)]}]
        assert as_text(value) == str(value)
    assert as_text([HAN]) == f"['{HAN}']"


def test_a_newer_character_counts_as_a_letter() -> None:
    """So each Python reads the rules that any Python has accepted."""
    (rule,) = parse_rules(f'key_prefix {HAN} {{ policy = "deny" }}')
    assert (rule.name, rule.access) == (HAN, "deny")
    assert redact_url(f"http://a/?{HAN}token=b&page=1") == f"http://a/?{HAN}token=hidden&page=1"
    assert is_printable(HAN)
    assert not is_printable(f"{HAN}\u202e")


def test_texts_that_python_before_3_11_5_matched_wrongly() -> None:
    assert redact_urls('"http://a/?token=b\\" c') == '"http://a/?token=hidden\\" c'
    assert redact_urls("http://a/?token=b, c") == "http://a/?token=hidden, c"
