"""What must hold for the tables of access control."""

from typing import Any

from registry.characters import fold
from registry.features.acl.state import login
from registry.state.acl import tables as acl
from registry.storage.store import Reader
from support.invariants.tables import assert_index, assert_keyed


def of_login(reader: Reader) -> None:
    methods = assert_keyed(reader, login._METHODS, lambda each: (fold(each.name),))
    rules = assert_keyed(reader, login._RULES, lambda each: (fold(each.auth_method), each.id))
    assert_index(
        reader, login._RULE_IDS, (((rule_id,), login._Owner(method)) for method, rule_id in rules)
    )
    for method, rule_id in rules:
        assert (method,) in methods, f"a binding rule has its auth method: {rule_id}"


def of_acl(reader: Reader) -> None:
    _assert_names(reader, acl.POLICIES)
    _assert_names(reader, acl.ROLES)
    by_secret = []
    by_expiry = []
    by_login = []
    tokens = assert_keyed(reader, acl.TOKENS, lambda each: (fold(each.accessor_id),))
    for (accessor,), token in tokens.items():
        pointer = acl._Pointer(accessor)
        by_secret.append(((acl._secret_key(token.secret_id),), pointer))
        if token.expires_ms:
            by_expiry.append((acl._expiry_key(token), pointer))
        if token.auth_method:
            by_login.append(
                ((*acl.login_key(token.auth_method, local=token.local), accessor), pointer)
            )
    assert_index(reader, acl._SECRETS, by_secret)
    assert_index(reader, acl._EXPIRY, by_expiry)
    assert_index(reader, acl.LOGINS, by_login)


def _assert_names(reader: Reader, table: acl.NamedTable[Any]) -> None:
    """Each name leads to a record of that name.

    The reverse need not hold in a secondary datacenter. A replica can take over the name of an
    outdated record, which has no name row until it is replicated again.
    """
    records = assert_keyed(reader, table, lambda each: (each.id,))
    for pointer in table.names.scan(reader):
        assert (pointer.id,) in records, f"a name has its {table.noun}: {pointer.id}"
    assert_keyed(reader, table.names, lambda each: (fold(records[each.id,].name),))
