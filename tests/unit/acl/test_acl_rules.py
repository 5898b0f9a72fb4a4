"""Rule texts, the permissions that they give, and the translation of legacy rules."""

import itertools
import random
import time
from unittest.mock import Mock

import pytest

from registry.acl import rules as acl_rules
from registry.acl.legacy import translate_rules
from registry.acl.permissions import Decision, Permission, Permissions
from registry.acl.rules import RULES_LENGTH_MAX, AclRule, parse_rules, rules_error
from registry.errors import PermissionDenied
from registry.rpc.faults import error_of, fault_of
from support.access.guarded import rules as rules_text
from support.runs.campaign import assert_in_time

WRITE_ALL = 'key_prefix "" { policy = "write" } '
SECRETS = 'key_prefix "a" { policy = "read" secrets = "read" } '


@pytest.mark.parametrize(
    ("rules", "name", "access", "allowed"),
    [
        pytest.param(WRITE_ALL, "a", "read-secret", False, id="write shows no secret"),
        pytest.param(SECRETS, "ab", "read-secret", True, id="secrets"),
        pytest.param(SECRETS, "b", "read-secret", False, id="the default shows no secret"),
        pytest.param(
            SECRETS + 'key "ab" { policy = "deny" }', "ab", "read-secret", False, id="needs read"
        ),
        pytest.param(
            SECRETS + 'key "ab" { policy = "read" secrets = "deny" }',
            "ab",
            "read-secret",
            False,
            id="denied secret",
        ),
        pytest.param(
            WRITE_ALL + 'key "é" { policy = "read" }',
            b"\xc3",
            "write-tree",
            False,
            id="half a character",
        ),
        pytest.param(
            '{"key": [{"a": {"policy": "deny"}}], "key": []}',
            "a",
            "read",
            False,
            id="repeated member",
        ),
        pytest.param('KEY "a" { Policy = "DENY" }', "a", "read", False, id="capitals"),
        pytest.param("", "a", "fly", False, id="unknown access"),
    ],
)
def test_decisions_about_keys(rules: str, name: str | bytes, access: str, allowed: bool) -> None:
    assert Permissions(parse_rules(rules), "allow").allows("key", name, access) is allowed


def test_shortcuts_agree_with_the_decisions_about_single_names() -> None:
    rng = random.Random(1)
    names = ["".join(each) for size in range(4) for each in itertools.product("abz", repeat=size)]
    levels = ("read", "list", "write", "write", "deny")
    for _ in range(200):
        rules = [
            AclRule("key", rng.choice(("", "a", "ab", "b")), rng.random() < 0.7, level)
            for level in rng.choices(levels, k=3)
        ]
        permissions = Permissions(rules, rng.choice(("allow", "deny")))
        for access in ("read", "list", "write"):
            each = all(permissions.allows("key", name, access) for name in names)
            assert permissions.allows_all("key", access) is each, rules
            for prefix in ("a", "ab", "az"):
                inside = [name for name in names if name.startswith(prefix)]
                each = all(permissions.allows("key", name, access) for name in inside)
                assert permissions.allows_all("key", access, prefix.encode()) is each, rules
        below = all(permissions.allows("key", name, "write") for name in names if name[:1] == "a")
        assert permissions.allows("key", "a", "write-tree") is below, rules


@pytest.mark.parametrize(("prefix", "allowed"), [(b"\xc3", False), (b"\xc4", True)])
def test_a_prefix_may_end_inside_a_character(prefix: bytes, allowed: bool) -> None:
    permissions = Permissions([AclRule("key", "é", False, "deny")], "allow")
    assert permissions.allows_all("key", "read", prefix) is allowed


def test_a_denial_keeps_its_decision_across_rpc() -> None:
    rule = 'node_prefix "db" { policy = "read" }'
    with pytest.raises(PermissionDenied) as raised:
        Permissions(parse_rules(rule, "viewer"), accessor="id").validate("node", "db1", "write")
    received = error_of(fault_of(raised.value))
    assert isinstance(received, PermissionDenied)
    assert received.decision == Decision(
        Permission("node", "db1", "write"), False, "id", rule, "viewer"
    )


@pytest.mark.parametrize("name", ['a" { policy = "write" } key "b', "${", "\\", "\n\0é\u2028"])
def test_no_name_escapes_from_the_text_of_its_rule(name: str) -> None:
    rule = AclRule("key", name, False, "read")
    assert parse_rules(f"{rule.text} {rule.text}") == (rule, rule)


@pytest.mark.parametrize(
    ("start", "part", "end"),
    [('a = "', "${", ""), ("", "a{}", "?"), ("", "a ", "{}"), ("a=", "[", ""), ("", "/*", "")],
)
def test_hostile_texts_are_rejected_quickly(start: str, part: str, end: str) -> None:
    began = time.thread_time()
    assert rules_error(start + part * (RULES_LENGTH_MAX // len(part) - 9) + end)
    assert_in_time(time.thread_time() - began, 2.5, "linear work")


def test_a_text_has_a_maximum_length() -> None:
    assert "use several policies" in str(rules_error(" " * (RULES_LENGTH_MAX + 1)))


@pytest.mark.parametrize(
    "legacy",
    [
        '# a\nkey "a" { /* b */ policy = "read" }, key "ab" { policy = "deny" } acl = "read" // c',
        '{"service": {"web": {"policy": "read", "intentions": "write"}}, "operator": "read"}',
        'key = { "a" = { policy = "write" sentinel { code = <<E\nx "${\nE\n } } } other = [1]',
    ],
)
def test_translated_rules_give_the_same_permissions(legacy: str) -> None:
    assert parse_rules(translate_rules(legacy)) == parse_rules(legacy, legacy=True) != ()


@pytest.mark.parametrize(
    ("rules", "name", "allowed"),
    [
        pytest.param("=db:deny", "DB", False, id="the default policy"),
        pytest.param(":write =DB:read", "db", False, id="a rule in upper case"),
        pytest.param("D:write db:deny", "DB-1", False, id="a shorter prefix"),
        pytest.param(":write =kv:deny", "\N{KELVIN SIGN}v", False, id="beyond ASCII"),
        pytest.param(":write ΔΣ:deny", "δσδ", False, id="a prefix that ends in a sigma"),
        pytest.param(":read =Web:write", "Web", True, id="only the own service"),
        pytest.param("=db:deny =DB:write", "DB", True, id="an exact rule"),
        pytest.param("db:deny DB:write", "DB-1", True, id="a prefix of the same length"),
        pytest.param("pay:deny pay-a:write", "pay-a1", True, id="a longer prefix"),
    ],
)
def test_write_is_withheld_for_other_spellings(rules: str, name: str, allowed: bool) -> None:
    permissions = Permissions(parse_rules(rules_text(service=rules, key=rules)), "allow")
    assert permissions.allows("service", name, "write") is allowed
    assert permissions.allows("service", name, "read")
    assert permissions.allows("key", name, "write")


def test_the_write_and_the_use_of_a_policy_check_each_rule_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(acl_rules, "_level", level := Mock(wraps=acl_rules._level))
    text = "\n".join(f'key "once/{at}" {{ policy = "read" }}' for at in range(20))
    assert acl_rules.unclear_rules_error(text, "once") is None
    assert rules_error(text, "once") is None
    assert len(parse_rules(text, "once", legacy=False)) == level.call_count == 20


def test_each_caller_gets_a_document_of_its_own() -> None:
    acl_rules.read_document('acl = "read"').clear()
    assert acl_rules.read_document('acl = "read"') == {"acl": "read"}
