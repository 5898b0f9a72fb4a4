"""Regular expressions: the same results as a backtracking engine, in linear time."""

import re

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from registry.errors import TooLarge
from registry.state.regexp import (
    LENGTH_MAX,
    Pattern,
    PatternError,
    compile_pattern,
    written_out_length,
)
from support.timing.work import work_meter

TEXTS = ["", "abcbcd", "x-web-main", "aaab", "xxy", "hello HELLO", "foo bar", "a\nb\nc", "aab"]


@pytest.mark.parametrize(
    "pattern",
    [
        "a(b|c)*d",
        "^x-(.*)-([^-]+)$",
        "(a+)+b",
        "(ab|a)(c|bcd)",
        "x{2,3}y",
        "x{2}",
        "a{1,}",
        "a{,2}",
        "[a-c]+?b",
        r"\bfoo\b",
        r"o\B",
        "(?i)HeL+o",
        "(?i:H)ello",
        "a??b",
        "(?:a|b)*c",
        "^$",
        "",
        "a{0}b",
        "(a|ab)(c|bcd)(d*)",
        "(?m)^b$",
        "(?s)a.b",
        "[^a-c]",
        "(?P<name>o)+",
        "a|",
        r"\w+\s\w",
        r"\Aa",
        r"[\w-]+",
        r"\x61\x{62}",
        "[]a]",
        "a|b|c|d",
        "((a)|b)*",
    ],
)
def test_same_results_as_a_backtracking_engine(pattern: str) -> None:
    mine = compile_pattern(pattern)
    same = pattern.replace("$", "$" if "(?m)" in pattern else r"\Z").replace("{62}", "62")
    theirs = re.compile(same, re.ASCII)
    if pattern == "a{,2}":
        theirs = re.compile(re.escape(pattern))  # without a minimum, the braces are literal text
    for text in TEXTS:
        match = theirs.search(text)
        assert mine.found_in(text) is (match is not None), text
        groups = None if match is None else [match.group(), *(x or "" for x in match.groups())]
        assert mine.groups_in(text) == groups, text


@pytest.mark.parametrize(
    ("pattern", "text", "found"),
    [
        pytest.param("[[:alpha:]]+", "--a--", True, id="posix"),
        pytest.param("^[[:^digit:]]$", "1", False, id="negated-posix"),
        pytest.param(r"\p{Lu}", "aÄ", True, id="category"),
        pytest.param(r"^\PL$", "a", False, id="not-in-category"),
        pytest.param(r"\Qa.b\E+", "a.bb", True, id="quoted"),
        pytest.param(r"\Qa.b\E", "axb", False, id="quoted-dot"),
        pytest.param(r"a\z", "a\n", False, id="very-end"),
        pytest.param("(?U)a+", "aa", True, id="ungreedy"),
        pytest.param("ß", "ß", True, id="unicode"),
        pytest.param("(?i)é", "É", True, id="unicode-case"),
        pytest.param("(" * 1000 + "a" + ")" * 1000, "a", True, id="deep"),
    ],
)
def test_syntax_that_the_backtracking_engine_lacks(pattern: str, text: str, found: bool) -> None:
    assert compile_pattern(pattern).found_in(text) is found


@pytest.mark.parametrize(
    "pattern",
    [
        pytest.param("(", id="open"),
        pytest.param("a)", id="closed"),
        pytest.param("[", id="open-class"),
        pytest.param("[b-a]", id="backward-range"),
        pytest.param("[[:odd:]]", id="odd-class"),
        pytest.param("*a", id="nothing-repeated"),
        pytest.param("a**", id="repeated-twice"),
        pytest.param("a{2,1}", id="fewer-than-least"),
        pytest.param("a{1001}", id="too-many"),
        pytest.param("((a{100}){100}){100}", id="too-large"),
        pytest.param("a" * (LENGTH_MAX + 1), id="too-long"),
        pytest.param(r"\1", id="reference"),
        pytest.param("(?=a)", id="looking-ahead"),
        pytest.param("(?<!a)", id="looking-behind"),
        pytest.param("(?P<a", id="open-name"),
        pytest.param(r"\p{Odd}", id="odd-category"),
        pytest.param(r"\xzz", id="bad-hex"),
        pytest.param("a\\", id="final-backslash"),
    ],
)
def test_an_invalid_pattern_is_rejected(pattern: str) -> None:
    with pytest.raises(PatternError):
        compile_pattern(pattern)


@pytest.mark.parametrize("pattern", ["(a+)+$", "^(a|aa)*$", ".*a.*a.*a.*b", "(a?){50}a{50}$"])
def test_hostile_patterns_take_linear_time(pattern: str) -> None:
    compiled = Pattern(pattern)
    assert compiled.found_in("a" * 3000 + "c") is False


ALPHABET = st.sampled_from(list("ab-|()[]*+?.^$\\dw{1,2}"))


@settings(max_examples=300, deadline=None)
@given(st.lists(ALPHABET, max_size=12).map("".join), st.text("ab-1", max_size=8))
def test_any_text_compiles_or_raises_pattern_error(pattern: str, text: str) -> None:
    try:
        compiled = Pattern(pattern)
    except PatternError:
        return
    groups = compiled.groups_in(text)
    assert compiled.found_in(text) is (groups is not None)


@pytest.mark.parametrize(
    "pattern",
    [
        "a{0,1000}" * 20,
        "(?:a{0,10}a{0,10}a{0,10}){100}",
        "(a{0,10}a{0,10}a{0,10})(?i){100}",
        r"(a{0,10}a{0,10}a{0,10})\Q\E{100}",
        r"(\Q)\E[)]\)a{0,10}a{0,10}a{0,10}){100}",
        "[A-[:alpha:]a{0,1000}a{0,1000}a{0,1000}]",
        r"[\d-[:alpha:][]a{0,1000}a{0,1000}a{0,1000}]",
        r"\pN" * 33,
    ],
)
def test_a_costly_pattern_is_not_compiled(pattern: str) -> None:
    with work_meter() as meter, meter.measure() as work, pytest.raises(TooLarge):
        Pattern(pattern)
    assert work.pattern_characters == 0


PARTS = r"[ [^ ] - [:alpha:] \d \x41 \x{41} \101 \] \Q \E ( (?: ) (?i) | * A z {30} {0,30} z{900}"


@settings(max_examples=500, deadline=None)
@given(st.lists(st.sampled_from(PARTS.split()), max_size=10).map("".join))
def test_no_syntax_hides_a_repetition(pattern: str) -> None:
    try:
        compiled = Pattern(pattern)
    except PatternError:
        return
    assert compiled.instructions <= 20 * (1 + written_out_length(pattern))


@pytest.mark.parametrize(
    ("pattern", "length"),
    [("(a*)" * 65, 0), ("(?P<a>a*)" * 400, 0), ("(a*)" * 64, 4000), ("(?:a?){500}b", 10_000)],
    ids=["groups", "named-groups", "groups-times-text", "instructions-times-text"],
)
def test_a_costly_match_is_not_begun(pattern: str, length: int) -> None:
    with work_meter() as meter, meter.measure() as work, pytest.raises(TooLarge):
        Pattern(pattern).groups_in("a" * length)
    assert work.match_steps == 0


def test_ordinary_patterns_are_within_the_limits() -> None:
    name = ".".join(["a" * 63, "b" * 63, "c" * 63, "d" * 61])  # the longest name in DNS
    for label in (r"([a-z0-9-]{1,63})", r"(\pL+)", "(.{1,255}?)"):
        assert Pattern(r"\.".join([label] * 4) + "$").groups_in(name) == [name, *name.split(".")]
    assert Pattern("(?i).*(timeout|refused).*").found_in("a" * 65_000 + "Timeout")
    assert Pattern("|".join(f"(^node-{at}$)" for at in range(300))).found_in("node-299")
