"""The writes that make a policy or a token what is wanted. They can be shown before they happen."""

from collections.abc import Iterator, Mapping
from typing import Literal, NamedTuple

from registry.characters import fold
from registry.cli.acl.objects import Fields
from registry.cli.output import one_line, say_now
from registry.client import Client

ANSWER_S = 30.0

Kind = Literal["policy", "token"]
Action = Literal["create", "change", "delete", "link"]

#: The line for a change that was made, and for one that a dry run has found.
_TEXTS: dict[Action, tuple[str, str]] = {
    "create": ('Created the {kind} "{name}".', 'Would create the {kind} "{name}".'),
    "change": ('Changed the rules of "{name}":', 'Would change the rules of "{name}":'),
    "delete": ('Deleted the former token "{name}".', 'Would delete the former token "{name}".'),
    "link": ('Gave the token "{name}" its policy.', 'Would give the token "{name}" its policy.'),
}


class Change(NamedTuple):
    kind: Kind
    action: Action
    name: str
    id: str = ""  # of the existing policy or token
    body: Fields | None = None
    former_rules: str = ""

    def send(self, client: Client) -> None:
        client.request(
            "DELETE" if self.action == "delete" else "PUT",
            f"/v1/acl/{self.kind}{self.id and f'/{self.id}'}",
            json_body=self.body,
            timeout=ANSWER_S,
        )

    def make(self, client: Client) -> None:
        """Send the change, and say so."""
        self.send(client)
        self.say()

    def say(self, *, is_dry_run: bool = False) -> None:
        line = _TEXTS[self.action][is_dry_run].format(kind=self.kind, name=self.name)
        for each in (line, *self._difference()):
            say_now(one_line(each))

    def to_json(self) -> Fields:
        """Describe the change, without any secret."""
        found = {"Kind": self.kind, "Action": self.action, "Name": self.name}
        if self.kind == "policy" and self.body:
            found |= {"FormerRules": self.former_rules, "Rules": self.body["Rules"]}
        return found

    def _difference(self) -> Iterator[str]:
        import difflib  # imported here: most runs change no policy

        if self.kind == "policy" and self.body:
            rules = self.former_rules.splitlines(), self.body["Rules"].splitlines()
            for line in list(difflib.unified_diff(*rules, lineterm=""))[2:]:
                if not line.startswith("@@"):
                    yield f"  {line[0]} {line[1:].expandtabs(2)}"


def token_change(token: Fields, existing: Mapping[str, Fields]) -> Change | None:
    """Create the token, or add its missing policies if a token with that secret exists."""
    name = token["Description"]
    found = existing.get(token["SecretID"])
    if found is None:
        return Change("token", "create", name, body=token)
    linked = found.get("Policies") or []
    names = {fold(each["Name"]) for each in linked}
    if missing := [each for each in token.get("Policies", ()) if fold(each["Name"]) not in names]:
        changed = found | {"Policies": linked + missing}
        return Change("token", "link", name, found["AccessorID"], changed)
    return None


def token_deletion(token: Fields) -> Change:
    return Change("token", "delete", token["Description"], token["AccessorID"])


def policy_change(found: Fields, name: str, rules: str, description: str) -> Change | None:
    """Give the policy `found` these rules, or create the policy if `found` is empty."""
    if found.get("Rules") == rules:
        return None
    body = {"Name": name, "Description": description, "Rules": rules}
    if not found:
        return Change("policy", "create", name, body=body)
    return Change("policy", "change", name, found["ID"], body, found["Rules"])


def find_policies(client: Client, *names: str) -> dict[str, Fields]:
    """Return the policy of each name, or {} if there is none."""
    # Look at the list first, because the agent logs an error for the read of a missing policy.
    listed = {fold(it["Name"]) for it in client.get("/v1/acl/policies", timeout=ANSWER_S).json()}

    def read(name: str) -> Fields:
        answer = client.get(f"/v1/acl/policy/name/{name}", accept=(200, 404), timeout=ANSWER_S)
        return answer.json() if answer.status == 200 else {}

    return {name: read(name) if fold(name) in listed else {} for name in names}


def ensure_policy(client: Client, name: str, rules: str, description: str) -> None:
    if change := policy_change(find_policies(client, name)[name], name, rules, description):
        change.send(client)
