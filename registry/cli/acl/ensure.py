"""`acl token ensure`: makes the cluster have the tokens that an installation is configured with.

A restore replaces all tokens, so creating them once is not enough. The Helm chart runs this
command, and `registry init -create-tokens` uses its functions.
"""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, NoReturn, TypeVar

import msgspec

from registry.cli.acl.objects import Fields, read_text
from registry.cli.command import CommandError, Invocation, command, duration_flag, fails_as
from registry.cli.output import say_now, warn
from registry.client import AgentUnreachable, ApiError, Client
from registry.errors import RegistryError
from registry.values.durations import SECOND
from registry.values.goflags import switch

T = TypeVar("T")

#: Servers that are starting have no port to wait on, so the command asks again after this pause.
_PAUSE_S = 0.25
_WATCH_PAUSE_S = 2.0
_ANSWER_S = 30.0


class _Declared(msgspec.Struct, frozen=True, rename="pascal", forbid_unknown_fields=True):
    name: Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9_-]+\Z")]
    secret_file: str
    rules: str


@command(
    "acl token ensure [options] FILE",
    duration_flag("wait", "How long to wait for a leader; default 1m.", 60),
    switch("watch", "Keep running, and repeat whenever tokens change, such as after a restore."),
)
def ensure(call: Invocation) -> None:
    """Creates the tokens of FILE that the cluster lacks. It can run any number of times.

    FILE is a JSON list of objects with Name, Rules and SecretFile. Each is a policy with this name
    and these rules, and a token of that policy whose secret, a UUID, is in SecretFile.
    """
    path = call.only_argument("FILE")
    try:
        text = read_text(f"@{path}", "Error!")
        declared = msgspec.json.decode(text, type=list[_Declared])
    except msgspec.DecodeError as error:
        raise CommandError(f"{path}: {error}") from error
    if len({each.name for each in declared}) < len(declared):
        raise CommandError(f"{path}: two tokens have the same Name")
    if call["watch"]:
        _watch(call.client, declared)
    with_leader([call.client], call["wait"] / SECOND, lambda each: _ensure_all(each, declared))
    print(f"The tokens exist: {', '.join(each.name for each in declared)}")


def _watch(client: Client, declared: Sequence[_Declared]) -> NoReturn:
    """Also retries a refusal: right after a restore, the management token may be missing."""
    reported = ""

    def report(text: str) -> None:
        nonlocal reported
        if text != reported:
            say_now(reported := text)

    def report_failure(error: RegistryError, pause_s: float = 0) -> None:
        report(f"Trying again: {error}")

    while True:
        try:
            for _ in client.follow("/v1/acl/tokens", on_failure=report_failure):
                _ensure_all(client, declared)
                report("The tokens exist.")
                time.sleep(_WATCH_PAUSE_S)  # each login changes the list
        except RegistryError as error:
            report_failure(error)
            time.sleep(_WATCH_PAUSE_S)


def _ensure_all(client: Client, declared: Sequence[_Declared]) -> None:
    secrets = [_secret_of(each) for each in declared]
    existing = tokens_by_secret(client)
    for each, secret in zip(declared, secrets, strict=True):
        ensure_policy(client, each.name, each.rules, "Written by `acl token ensure`")
        token = {"Description": each.name, "SecretID": secret, "Policies": [{"Name": each.name}]}
        ensure_token(client, token, existing)


def _secret_of(declared: _Declared) -> str:
    # Without a secret, each run would create another token.
    if not (secret := read_text(f"@{declared.secret_file}", "Error!").strip()):
        raise CommandError(f"{declared.secret_file} is empty")
    return secret


def with_leader(servers: Sequence[Client], wait_s: float, work: Callable[[Client], T]) -> T:
    """Try `work` on one server after the other, until it succeeds.

    Raises `CommandError` if the cluster refuses, or has no leader for `wait_s`.
    """
    deadline = time.monotonic() + wait_s
    for attempt, server in enumerate(itertools.cycle(servers)):
        with fails_as("Error creating the tokens"):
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
    tokens = client.get("/v1/acl/tokens", timeout=_ANSWER_S).json()
    return {token.get("SecretID", ""): token for token in tokens}


def ensure_token(client: Client, token: Fields, existing: Mapping[str, Fields]) -> None:
    """Create the token. If its secret exists, add only the policies that it lacks."""
    found = existing.get(token["SecretID"])
    if found is None:
        client.put("/v1/acl/token", json_body=token, timeout=_ANSWER_S)
        say_now(f'Created the token "{token["Description"]}".')
        return
    linked = found.get("Policies") or []
    names = {each["Name"] for each in linked}
    if missing := [each for each in token.get("Policies", ()) if each["Name"] not in names]:
        changed = found | {"Policies": linked + missing}
        client.put(f"/v1/acl/token/{found['AccessorID']}", json_body=changed, timeout=_ANSWER_S)
        say_now(f'Gave the token "{token["Description"]}" its policy.')


def find_policy(client: Client, name: str) -> Fields:
    """Return the policy, or no fields if it is missing."""
    answer = client.get(f"/v1/acl/policy/name/{name}", accept=(200, 404), timeout=_ANSWER_S)
    return answer.json() if answer.status == 200 else {}


def ensure_policy(client: Client, name: str, rules: str, description: str) -> None:
    found = find_policy(client, name)
    if found.get("Rules") != rules:
        path = f"/v1/acl/policy/{found['ID']}" if found else "/v1/acl/policy"
        policy = {"Name": name, "Description": description, "Rules": rules}
        client.put(path, json_body=policy, timeout=_ANSWER_S)
