"""Finds, reads, writes and deletes the objects of access control over HTTP."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from registry.cli.command import CommandError, Invocation, UsageError, fails_as, read_data
from registry.cli.existence import may_exist
from registry.client import key_path
from registry.errors import InvalidText, NotFound, Rejected
from registry.values.text.file_text import file_text
from registry.values.text.goflags import Flag, switch

#: A token, policy, role, auth method or binding rule, in the format of the API.
Fields = dict[str, Any]

UUID_LENGTH = 36

ID = Flag("id", "The ID, or a unique prefix of it.", default="")
NAME = Flag("name", "The name.", default="")
DESCRIPTION = Flag("description", "A human-readable description.", default="")
NO_MERGE = switch("no-merge", "Clear the fields that have no flag, instead of keeping them.")


@dataclass(frozen=True, slots=True)
class AclObjectKind:
    """The API calls for one kind of ACL object, such as tokens. Most raise `CommandError`."""

    noun: str
    list_path: str
    id_field: str = "ID"
    #: Words that stand for the ids of built-in objects.
    aliases: Mapping[str, str] = field(default_factory=dict)

    def path(self, *parts: str) -> str:
        return key_path("/v1/acl", self.noun.replace(" ", "-"), *parts)

    def full_id(self, call: Invocation, prefix: str) -> str:
        """The only id that starts with `prefix`. Raises `RegistryError` for none or several."""
        prefix = self.aliases.get(prefix, prefix)
        if len(prefix) == UUID_LENGTH:
            return prefix
        ids: list[str] = [each[self.id_field] for each in call.client.get(self.list_path).json()]
        # An empty prefix, probably a script's unset variable, must not select the only object.
        found = [each for each in ids if prefix and each.startswith(prefix)]
        if not found:
            raise NotFound(f"No such {self.noun} ID with prefix: {prefix}")
        if len(found) > 1:
            raise Rejected(f"Partial {self.noun} ID is not unique")
        return found[0]

    def chosen_id(self, call: Invocation) -> str:
        """The id of the object that -id selects, or else -name, if the command has that flag."""
        name = call.flags.values.get("name")
        with fails_as(f"Error determining {self.noun} ID"):
            if call["id"]:
                return self.full_id(call, call["id"])
            if name:
                return self._id_of_name(call, name)
        if name is None:
            raise CommandError("Must specify the -id parameter")
        raise CommandError("Must specify either the -id or -name parameters")

    def _id_of_name(self, call: Invocation, name: str) -> str:
        for each in call.client.get(self.list_path).json():
            if each["Name"] == name:
                return str(each[self.id_field])
        raise NotFound(f"No such {self.noun} with name {name}")

    def read_all(self, call: Invocation, **parameters: str | None) -> list[Fields]:
        call.validate_argument_count(0)
        with fails_as(f"Failed to retrieve the {self.noun} list"):
            return list(call.client.get(self.list_path, parameters).json())

    def read(self, call: Invocation, key: str, *, by_name: bool = False) -> Fields:
        path = self.path("name", key) if by_name else self.path(key)
        with fails_as(f'Error reading {self.noun} "{key}"'):
            answer = call.client.get(path, accept=(200, 404))
            if answer.status == 200:
                return dict(answer.json())
        if answer.headers.get("x-registry-error") == "feature-off":
            raise CommandError(f'Error reading {self.noun} "{key}": {answer.text}')
        label = "name" if by_name or self.id_field == "Name" else "ID"
        raise CommandError(f'{self.noun.capitalize()} not found with {label} "{key}"')

    def create(self, call: Invocation, fields: Fields) -> Fields:
        # Refuse stray arguments. Flags after them are not parsed, so a flag such as -expires-ttl
        # would be ignored silently.
        call.validate_argument_count(0)
        with fails_as(f"Failed to create new {self.noun}"):
            return dict(call.client.put(self.path(), json_body=fields).json())

    def update(self, call: Invocation, key: str, fields: Fields) -> Fields:
        call.validate_argument_count(0)
        with fails_as(f'Error updating {self.noun} "{key}"'):
            return dict(call.client.put(self.path(key), json_body=fields).json())

    def delete(self, call: Invocation, key: str) -> None:
        call.validate_argument_count(0)
        with fails_as(f'Error deleting {self.noun} "{key}"'):
            is_known = may_exist(call.client, self.path(key))
            call.client.delete(self.path(key))
        if not is_known:  # do not repeat the key, which may be a token's secret
            raise CommandError(
                f"Error! Nothing was deleted: no {self.noun} has this {self.id_field}; "
                f"see `registry acl {self.noun.replace(' ', '-')} list`"
            )
        print(f'{self.noun.capitalize()} "{key}" deleted successfully')

    def kept_fields(self, call: Invocation, key: str) -> Fields:
        """Return the current fields as the base of an update, or no fields with -no-merge."""
        current = self.read(call, key)
        return {} if call["no-merge"] else current


TOKEN = AclObjectKind(
    "token", "/v1/acl/tokens", "AccessorID", {"anonymous": "00000000-0000-0000-0000-000000000002"}
)
POLICY = AclObjectKind(
    "policy",
    "/v1/acl/policies",
    aliases={
        "global-management": "00000000-0000-0000-0000-000000000001",
        "builtin/global-read-only": "00000000-0000-0000-0000-000000000002",
    },
)
ROLE = AclObjectKind("role", "/v1/acl/roles")
AUTH_METHOD = AclObjectKind("auth method", "/v1/acl/auth-methods", "Name")
BINDING_RULE = AclObjectKind("binding rule", "/v1/acl/binding-rules")


def given_fields(call: Invocation, **flags: str) -> Fields:
    """Return {API field: value} for the flags that the user gave. `flags` maps fields to flags."""
    return {name: call[flag] for name, flag in flags.items() if flag in call.flags.given}


def validate_required(call: Invocation, *flags: str, wording: str = "required") -> None:
    """Raise `UsageError` for the first of these flags that is empty."""
    for flag in flags:
        if not call[flag]:
            raise UsageError(f"Missing {wording} '-{flag}' flag")


def read_text(argument: str, failure: str) -> str:
    """Read text given as @FILE, - (stdin) or literally. `failure` prefixes any error."""
    try:
        return file_text(read_data(argument, failure))
    except InvalidText as error:
        source = argument[1:] if argument.startswith("@") else "the data"
        raise CommandError(f"{failure} {source}: {error}") from None
