"""Reads of the secrets of releases."""

from typing import Final, override

from registry.features.appconfig.tables.objects import OBJECTS, SECRET
from registry.state.acl.declarations import any_token, unfiltered
from registry.state.secret_rows import SecretsQuery, SecretValue
from registry.storage.store import Reader

#: The most secrets in one revision.
SECRETS_MAX: Final = 256

_Secrets = dict[str, tuple[bytes, SecretValue]]


class ReadSecrets(SecretsQuery[_Secrets], tag="config-secrets", frozen=True, kw_only=True):
    """Returns the key and the value of each of these secrets that is still stored, by id.

    The `plain` value is JSON. It is empty unless the token has `read-secret` on the key.
    """

    ids: tuple[str, ...]

    authorize = any_token
    # The secrets' names need no ACL filter: ids are random, so a caller who knows an id has already
    # seen the name.
    visible = unfiltered

    @override
    def run(self, reader: Reader) -> tuple[int, _Secrets]:
        wanted = (each for each in self.ids[:SECRETS_MAX] if each.startswith(SECRET))
        found = ((each, OBJECTS.get(reader, each)) for each in wanted)
        return 0, {each: (it.key, SecretValue(sealed=it.packed)) for each, it in found if it}
