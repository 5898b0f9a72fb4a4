"""`acl token ensure`: creates the ACL tokens listed in a file, unless they already exist.

A restore replaces all tokens, so creating them once is not enough. The Helm chart runs this
command, and `registry init -create-tokens` uses its functions and those of `changes.py`.

The accessor of a token is derived from its name, so the command recognizes its tokens without
storing anything. If the former token still has that accessor, the accessor of the new token is
derived from its name and secret.
"""

import itertools
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from typing import Annotated, NoReturn

import msgspec

from registry.api_objects.keys import TokensInUse
from registry.characters import fold
from registry.cli.acl.changes import (
    ANSWER_S,
    Change,
    find_policies,
    policy_change,
    token_change,
    token_deletion,
)
from registry.cli.acl.objects import Fields, read_text
from registry.cli.command import (
    FORMAT,
    CommandError,
    Invocation,
    UsageError,
    command,
    duration_flag,
    fails_as,
)
from registry.cli.json_input import parse_json
from registry.cli.output import print_json, say_now, warn
from registry.cli.responses import decode
from registry.client import AgentUnreachable, ApiError, Client, token_of
from registry.errors import RegistryError
from registry.values.acl import HIDDEN
from registry.values.text.durations import SECOND
from registry.values.text.goflags import switch
from registry.values.text.uuids import strict_uuid_error

#: The pause between attempts. The command polls, because a starting server cannot take a blocking
#: read.
_PAUSE_S = 0.25
_WATCH_PAUSE_S = 2.0
#: With -watch: the wait of each blocking read, after which the secret files are read again.
_REREAD_S = 10
#: Accessor IDs are derived from this UUID and the token's name. Never change it, or the command
#: would no longer recognize the tokens that it has created.
_ACCESSOR_NAMESPACE = uuid.UUID("6d1c0b0e-52f4-4c7b-9a35-e8b7f3a94d21")
#: The command recognizes its policies by this description, so it must never change either.
_DESCRIPTION = "Written by `acl token ensure`"
_KEPT = "Former tokens stay valid while agents may use them"


class _Declared(msgspec.Struct, frozen=True, rename="pascal", forbid_unknown_fields=True):
    name: Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9_-]+\Z")]
    secret_file: str
    rules: str


@command(
    "acl token ensure [options] FILE",
    duration_flag("wait", "How long to wait for a leader; default 1m.", 60),
    duration_flag("grace", "Keep a former token while agents use it, for at most this long.", 0),
    switch("watch", "Keep running, and repeat when tokens or secrets change, as after a restore."),
    switch("dry-run", "Only show what would change."),
    FORMAT,
    shown_by="acl token list",
)
def ensure(call: Invocation) -> None:
    """Keeps one token for each name in FILE. It can run any number of times.

    FILE is a JSON list of objects with Name, Rules and SecretFile. Each is a policy with this name
    and these rules, and a token of that policy whose secret, a UUID, is in SecretFile.

    To replace a token, write a new UUID to its SecretFile: the command then deletes the token with
    the former secret. A token that you only delete is created again, with the same secret.
    """
    path = call.only_argument("FILE")
    is_dry_run = call["dry-run"]
    if call["watch"] and (is_dry_run or call.wants_json):
        raise UsageError("-watch takes neither -dry-run nor -format=json")
    content = parse_json(read_text(f"@{path}", "Error!"), f"{path}:")
    try:
        declared = msgspec.convert(content, list[_Declared])
    except msgspec.ValidationError as error:
        raise CommandError(
            f"{path}: write a list of objects that have only Name, Rules and SecretFile. "
            "Each is a string, and a Name has letters, digits, - and _"
        ) from error
    if len({fold(each.name) for each in declared}) < len(declared):
        raise CommandError(f"{path}: two tokens have the same Name")
    grace_s = call["grace"] / SECOND
    if call["watch"]:
        _watch(call.client, declared, grace_s)
    changes: list[Change] = []  # of all attempts

    def attempt(client: Client) -> list[str]:
        planned, kept = _plan(client, declared, tokens_by_secret(client), grace_s)
        for change in planned:
            if not is_dry_run:
                change.send(client)
            changes.append(change)
            if not call.wants_json:
                change.say(is_dry_run=is_dry_run)
        return kept

    kept = with_leader([call.client], call["wait"] / SECOND, attempt)
    names = [each.name for each in declared]
    if call.wants_json:
        listed = [each.to_json() for each in changes]
        print_json({"DryRun": is_dry_run, "Changes": listed, "Tokens": names, "FormerKept": kept})
        return
    if is_dry_run and changes:
        print("Nothing was changed, because of -dry-run.")
    else:
        print(f"The tokens exist: {', '.join(names)}")
    if kept:
        print(f"{_KEPT}: {', '.join(kept)}. Restart or reload the agents, and repeat this command.")


def _watch(client: Client, declared: Sequence[_Declared], grace_s: float) -> NoReturn:
    """Recreate the declared tokens whenever they are missing or outdated, forever.

    Even a denial is retried, because a restore may briefly remove the command's own token.
    """
    index = 0
    reported = ""
    while True:
        try:
            client = Client(client.settings)  # a new client reads the token file again
            waiting = {"index": index, "wait": f"{_REREAD_S}s"}
            answer = client.get("/v1/acl/tokens", waiting, timeout=_REREAD_S + ANSWER_S)
            changes, kept = _plan(client, declared, _by_secret(answer.json()), grace_s)
            for change in changes:
                change.make(client)
            index = 0 if kept else answer.index  # an agent's restart does not end a blocking read
            outcome = f"{_KEPT}: {', '.join(kept)}." if kept else "The tokens exist."
        except (RegistryError, CommandError) as error:
            index, outcome = 0, f"Trying again: {error}"
        if outcome != reported:
            say_now(reported := outcome)
        # Every login changes the token list, so limit how often this runs.
        time.sleep(_WATCH_PAUSE_S)


def _plan(
    client: Client, declared: Sequence[_Declared], existing: Mapping[str, Fields], grace_s: float
) -> tuple[list[Change], list[str]]:
    """Return the writes in their order, and the names of the former tokens that stay.

    Raises `CommandError` for an unusable secret or name.
    """
    if HIDDEN in existing:
        raise CommandError('The token needs acl = "write", to compare the secrets of the tokens')
    wanted = _read_secrets(declared)
    outdated = _outdated_tokens(wanted, existing)
    if own := outdated.get(token_of(client.settings)):
        raise CommandError(
            f'The token "{own["Description"]}" cannot replace itself. Use another token for this'
        )
    changes = _policy_changes(client, declared)
    in_grace = _in_grace(wanted, existing, grace_s)
    former = {
        secret: token for secret, token in outdated.items() if token["Description"] in in_grace
    }
    spared = _used_by_agents(client, former)
    kept = dict(existing)
    for secret, token in outdated.items():
        if secret not in spared:
            changes.append(token_deletion(token))
            del kept[secret]
    taken = {token["AccessorID"] for token in spared.values()}
    for secret, each in wanted.items():
        usual, spare = _accessors_of(each.name, secret)
        token = {
            "AccessorID": spare if usual in taken else usual,
            "SecretID": secret,
            "Description": each.name,
            "Policies": [{"Name": each.name}],
        }
        changes += filter(None, [token_change(token, kept)])
    return changes, sorted({token["Description"] for token in spared.values()})


def _policy_changes(client: Client, declared: Sequence[_Declared]) -> list[Change]:
    """Return the writes of policies. Raises `CommandError` for one that must not happen."""
    from registry.acl.rules import rules_error, unclear_rules_error  # imported here: it is slow

    policies = find_policies(client, *(each.name for each in declared))
    changes = []
    for each in declared:
        found = policies[each.name]
        if change := policy_change(found, each.name, each.rules, _DESCRIPTION):
            if found and found.get("Description") != _DESCRIPTION:
                raise CommandError(
                    f"The policy {found['Name']} has other rules, and this command has not made "
                    "it. Choose another Name, or rename that policy"
                )
            if error := rules_error(each.rules) or unclear_rules_error(each.rules):
                raise CommandError(f"The Rules of {each.name} are invalid: {error}")
            changes.append(change)
    return changes


def _in_grace(
    wanted: Mapping[str, _Declared], existing: Mapping[str, Fields], grace_s: float
) -> set[str]:
    """Return the names whose wanted token has existed for less than `grace_s`."""

    def age_s(secret: str) -> float:
        if secret not in existing:
            return 0
        created = datetime.fromisoformat(existing[secret]["CreateTime"])
        return max(0, time.time() - created.timestamp())

    return {each.name for secret, each in wanted.items() if age_s(secret) < grace_s}


def _used_by_agents(client: Client, tokens: Mapping[str, Fields]) -> Mapping[str, Fields]:
    """Return the tokens that a live agent uses, or all of them if the leader cannot tell."""
    if not tokens:
        return tokens
    answer = client.get("/v1/internal/acl/agent-tokens", timeout=ANSWER_S)
    used = decode(answer.json(), TokensInUse)
    if not used.complete:
        return tokens
    return {secret: it for secret, it in tokens.items() if it["AccessorID"] in used.accessors}


def _accessors_of(name: str, secret: str) -> tuple[str, str]:
    """Return a token's usual accessor, and its accessor beside a former token."""
    usual = uuid.uuid5(_ACCESSOR_NAMESPACE, name)
    return str(usual), str(uuid.uuid5(usual, secret))


def _declared_name(token: Fields, secret: str, by_accessor: Mapping[str, str]) -> str | None:
    """Return the name under which this command has created a token, or None if it has not."""
    accessor = token["AccessorID"]
    names = (token["Description"], *(each["Name"] for each in token.get("Policies") or ()))
    matching = (name for name in names if accessor in _accessors_of(name, secret))
    return by_accessor.get(accessor) or next(matching, None)


def _read_secrets(declared: Sequence[_Declared]) -> dict[str, _Declared]:
    """Read the secret files, and return secret -> token. Each must hold a distinct UUID."""
    wanted: dict[str, _Declared] = {}
    for each in declared:
        secret = read_text(f"@{each.secret_file}", "Error!").strip()
        if strict_uuid_error(secret):
            raise CommandError(f"{each.secret_file} must hold a UUID, such as `uuidgen` prints")
        if secret in wanted:
            files = f"{wanted[secret].secret_file} and {each.secret_file}"
            raise CommandError(f"{files} hold the same secret. Give each token its own")
        wanted[secret] = each
    return wanted


def _outdated_tokens(
    wanted: Mapping[str, _Declared], existing: Mapping[str, Fields]
) -> dict[str, Fields]:
    """Return this command's tokens whose declared secret has changed, keyed by secret.

    Raises `CommandError` if a wanted secret belongs to another token.
    """
    wanted_secrets = {each.name: secret for secret, each in wanted.items()}
    by_accessor = {_accessors_of(name, "")[0]: name for name in wanted_secrets}
    outdated = {}
    for secret, token in existing.items():
        accessor = token["AccessorID"]
        name = _declared_name(token, secret, by_accessor)
        if name and wanted_secrets.get(name) == secret:
            continue
        if taken := wanted.get(accessor) or wanted.get(secret):
            raise CommandError(
                f"The token {accessor} already uses the UUID in {taken.secret_file}. "
                "Write a new UUID to that file, or delete that token"
            )
        if name in wanted_secrets:
            outdated[secret] = token
    return outdated


def with_leader[T](
    servers: Sequence[Client],
    wait_s: float,
    work: Callable[[Client], T],
    failure: str = "Error creating the tokens",
) -> T:
    """Try `work` on one server after the other, until it succeeds.

    Raises `CommandError` if the cluster refuses, or has no leader for `wait_s`.
    """
    deadline = time.monotonic() + wait_s
    for attempt, server in enumerate(itertools.cycle(servers)):
        with fails_as(failure):
            try:
                return work(server)
            except (AgentUnreachable, ApiError) as error:
                if isinstance(error, ApiError) and not error.is_transient:
                    raise
                if time.monotonic() >= deadline:
                    raise CommandError(
                        f"No leader answers: {error}. See the logs of the servers, and try again"
                    ) from error
        if not attempt:
            warn("Waiting for the servers to elect a leader.")
        time.sleep(_PAUSE_S)
    raise CommandError("The cluster has no servers")


def tokens_by_secret(client: Client) -> dict[str, Fields]:
    return _by_secret(client.get("/v1/acl/tokens", timeout=ANSWER_S).json())


def _by_secret(tokens: Sequence[Fields]) -> dict[str, Fields]:
    return {token.get("SecretID", ""): token for token in tokens}
