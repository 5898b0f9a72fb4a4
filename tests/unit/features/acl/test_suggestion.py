"""Suggested rules allow all needs and nothing can be taken from them; the record is bounded."""

import itertools
import random
from collections.abc import Iterator

from registry.acl.observe_mode import ObservingPermissions
from registry.acl.permissions import ACCESSES, NO_PERMISSIONS, READ_ALL, Permission, Permissions
from registry.acl.rules import parse_rules
from registry.acl.usage import (
    PERMISSIONS_MAX,
    TOKEN_PERMISSIONS_MAX,
    UsageLog,
)
from registry.features.acl.suggestion import suggest_rules

NAMES = [
    "",
    "a",
    "a/",
    "a/b",
    "ab",
    "policy",
    "é\u200b\x00\x80",
    "${x",
    '" { } acl = "write" #\n\\',
]
WEAKER = [
    ('"write" }', '"read" }'),
    ('policy = "write",', 'policy = "read",'),
    ('"list"', '"read"'),
    (', secrets = "read"', ""),
    ("key_prefix", "key"),
]


def weakened(lines: list[str]) -> Iterator[list[str]]:
    for line in lines:
        others = [each for each in lines if each != line]
        yield others
        yield from ([*others, line.replace(*pair)] for pair in WEAKER if pair[0] in line)


def suffices(lines: list[str], needs: set[Permission]) -> bool:
    permissions = Permissions(parse_rules("\n".join(lines)))
    return all(permissions.allows(*need) for need in needs)


def test_the_rules_suffice_and_none_can_be_dropped_or_lowered() -> None:
    rng = random.Random(14)
    for _ in range(200):
        needs = {
            Permission(each, rng.choice(NAMES) * (each != "acl"), rng.choice(ACCESSES[each]))
            for each in rng.choices(["key", "service", "intention", "acl"], [6, 1, 1, 1], k=7)
        }
        lines = suggest_rules(needs)
        assert suffices(lines, needs), needs
        assert not any(suffices(each, needs) for each in weakened(lines)), needs


def test_a_reader_of_all_names_gets_a_prefix_rule() -> None:
    used: list[Permission] = []
    permissions = ObservingPermissions(NO_PERMISSIONS, used.append, lambda denial: None)
    assert not permissions.enforced.allows("service", "", READ_ALL)
    assert permissions.allows("node", "", READ_ALL)
    assert permissions.allows("node", "a", "read")
    assert suggest_rules(used) == ['node_prefix "" { policy = "read" }']


def test_the_record_is_bounded_and_says_what_it_lacks() -> None:
    log = UsageLog(itertools.count().__next__)
    for token in range(PERMISSIONS_MAX // TOKEN_PERMISSIONS_MAX):
        log.add("busy", Permission("key", "a", "read"))
        for number in range(TOKEN_PERMISSIONS_MAX + 1):
            log.add(str(token), Permission("key", str(number), "read"))
    assert (len(log.of("1").needs), log.of("1").is_complete) == (TOKEN_PERMISSIONS_MAX, False)
    assert (log.of("0").needs, log.of("0").since_ms) == (set(), 1)
    assert (log.of("busy").since_ms, log.of("busy").is_complete) == (0, True)
    log.add("busy", Permission("key", "\udcff", "read"))
    assert not log.of("busy").is_complete


def test_a_report_cannot_claim_what_observe_mode_keeps_closed() -> None:
    used: list[Permission] = []
    claims = [
        Permission("key", "a", "read-secret"),
        Permission("acl", "", "write"),
        Permission("x\n", "", "read"),
    ]
    permissions = ObservingPermissions(NO_PERMISSIONS, used.append, lambda denial: None)
    permissions.record([*claims, Permission("key", "a", "read")])
    assert used == [Permission("key", "a", "read")]
