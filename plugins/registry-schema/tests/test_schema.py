"""Schemas, the table of prefixes, settings, and schemas in the KV store."""

from __future__ import annotations

import asyncio
import json
import logging
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

# Import the package from the source tree, so that the tests need no installation.
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import registry_schema
from registry_schema import following
from registry_schema.following import WriteValidator
from registry_schema.schema import NoSchema, Schema
from registry_schema.settings import Settings
from registry_schema.table import Table

from registry.errors import NoLeader
from registry.hooks import KvWrite, WriteRefused
from registry.plugin_api import Entry, Read, Result

PORT = {"type": "object", "required": ["port"], "properties": {"port": {"type": "integer"}}}
DIGITS = {"contentMediaType": "text/plain", "pattern": "^[0-9]+$"}

# Schemas


@pytest.mark.parametrize(
    ("document", "value", "errors"),
    [
        (True, b"not JSON", []),
        (PORT, b'{"port": 80}', []),
        (PORT, b'{"port": "http"}', ['at /port: the value is not of type "integer"']),
        (PORT, b"[]", ['the value is not of type "object"']),
        (PORT, b"{}", ['"port" is a required property']),
        (PORT, b"", ["it is not JSON: Input data was truncated"]),
        (PORT, b"[" * 5000, ["it is nested too deeply"]),
        (
            {"properties": {"a/b~": {"items": {"maxLength": 2}}}},
            b'{"a/b~": ["ab", "abc"]}',
            ["at /a~1b~0/1: the value is longer than 2 characters"],
        ),
        ({"items": False}, b"[1, 2, 3, 4, 5, 6, 7]", None),
        ({"format": "ipv4"}, b'"10.0.0"', ['the value is not a "ipv4"']),
        (True, b"null", []),
        (DIGITS, b"0123", []),
        (DIGITS, b"12a", ['the value does not match "^[0-9]+$"']),
        (DIGITS, b"\xff", None),
    ],
)
def test_errors_that_a_schema_finds(document: Any, value: bytes, errors: list[str] | None) -> None:
    found = Schema(document).errors(value)
    if errors is not None:
        assert found == errors
    elif value.startswith(b"["):
        assert found[4:] == ["at /4: False schema does not allow the value", "and 2 more"]
    else:
        assert found[0].startswith("it is not text in UTF-8: ")


def test_a_slow_pattern_runs_in_linear_time() -> None:
    schema = Schema({"pattern": "^(a+)+$"})
    assert schema.errors(json.dumps("a" * 5000 + "b").encode())


@pytest.mark.parametrize(
    ("document", "reason"),
    [
        (5, "a schema is an object, true or false"),
        ({"type": "nope"}, "/type: "),
        ({"pattern": "("}, "/pattern: "),
        ({"pattern": "(?=a)"}, "/pattern: "),
        ({"$ref": "http://127.0.0.1:1/x"}, ".*cannot fetch http://127.0.0.1:1/x"),
        ({"$ref": "#/$defs/none"}, "Pointer '/\\$defs/none' does not exist"),
    ],
)
def test_invalid_schemas_are_rejected(document: Any, reason: str) -> None:
    with pytest.raises(NoSchema, match=f"^{reason}") as caught:
        Schema(document)
    assert "\n" not in str(caught.value)


# Prefixes


def write(key: str, value: bytes | None, verb: str = "set") -> KvWrite:
    return KvWrite(verb=verb, key=key, value=value)


TABLE = Table(
    {"app/": Schema(PORT), "app/free/": Schema(True), "n": Schema(DIGITS)},
    {"app/": Schema(False), "kv/": Schema(PORT), "broken/": None},
    "_schemas/",
)


@pytest.mark.parametrize("verb", ["set", "cas", "lock", "unlock"])
def test_every_verb_that_writes_is_validated(verb: str) -> None:
    TABLE.validate(write("app/a", b'{"port": 1}', verb))
    with pytest.raises(WriteRefused) as refused:
        TABLE.validate(write("app/a", b'{"port": ""}', verb))
    reason = 'app/a breaks the schema of app/: at /port: the value is not of type "integer"'
    assert (refused.value.text, refused.value.status) == (reason, 400)


@pytest.mark.parametrize(
    ("key", "value", "verb"),
    [
        ("app/free/a", b"x", "set"),
        ("other", b"x", "set"),
        ("ap", b"x", "set"),
        ("app/folder/", b"", "set"),
        ("app/a", None, "delete"),
        ("app/a", None, "delete-cas"),
        ("app/", None, "delete-tree"),
        ("n1", b"42", "set"),
        ("_schemas/x", b"true", "set"),
        ("_schemas/app/", None, "delete"),
    ],
)
def test_accepted_writes(key: str, value: bytes | None, verb: str) -> None:
    TABLE.validate(write(key, value, verb))


@pytest.mark.parametrize(
    ("key", "value", "reason"),
    [
        ("app/folder/", b"x", "app/folder/ breaks the schema of app/: it is not JSON"),
        ("kv/a", b"[]", "kv/a breaks the schema of kv/: the value is not"),
        ("n1", b"x", "n1 breaks the schema of n: the value does not match"),
        ("broken/a", b"1", "broken/a cannot be checked: _schemas/broken/ is not a schema"),
        ("_schemas/x", b'{"type": 1}', "_schemas/x is not a valid schema: /type: "),
        ("_schemas/x", b"{", "_schemas/x is not a valid schema: not JSON: "),
    ],
)
def test_rejected_writes(key: str, value: bytes, reason: str) -> None:
    with pytest.raises(WriteRefused, match=f"^{reason}"):
        TABLE.validate(write(key, value))


# Settings


def test_settings(tmp_path: Path) -> None:
    file = tmp_path / "flags.json"
    file.write_text('{"type": "boolean"}')
    given = {"prefixes": {"flags/": str(file), "app/": PORT, "free/": True}, "keys": "s/"}
    settings = msgspec.convert(given, Settings)
    assert settings.prefixes["flags/"] == {"type": "boolean"}
    assert settings.schemas().keys() == {"flags/", "app/", "free/"}
    file.write_text('{"type": "string"}')
    assert msgspec.convert(given, Settings) != settings


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        ({"prefixes": {"a/": {"type": "nope"}}}, "a/: not a schema: /type: "),
        ({"prefixes": {"a/": 5}}, "Expected "),
        ({"prefixes": {"a/": "/no/such/file"}}, "a/: /no/such/file: No such file"),
        ({"prefixes": {"a/": "BAD"}}, "a/: .*bad.json: JSON is malformed"),
        ({}, "set prefixes or keys"),
        ({"keys": "s"}, "keys must end in a slash"),
    ],
)
def test_invalid_settings_are_rejected(given: dict[str, Any], reason: str, tmp_path: Path) -> None:
    bad = tmp_path / "bad.json"
    bad.write_text("{,}")
    text = json.dumps(given).replace("BAD", str(bad))
    with pytest.raises(msgspec.ValidationError, match=f"^{reason}"):
        msgspec.convert(json.loads(text), Settings)


# Schemas in the KV store


class Store:
    """A fake KV store with prepared answers; further reads wait."""

    def __init__(self) -> None:
        self.asked = list[tuple[str, int]]()
        self.answers, self.arrived = asyncio.Queue[Result[Any] | None](), asyncio.Queue[None]()

    def list(self, prefix: str) -> Read[Any]:
        async def read(index: int, wait_s: float) -> Result[Any]:
            self.asked.append((prefix, index))
            self.arrived.put_nowait(None)
            if (result := await self.answers.get()) is None:
                raise NoLeader
            return result

        return Read(read)

    def answer(self, index: int, *entries: Entry) -> None:
        self.answers.put_nowait(Result(entries, index))

    async def requests(self, count: int) -> None:
        """Wait for this many more requests."""
        async with asyncio.timeout(10):
            for _ in range(count):
                await self.arrived.get()


def entry(key: str, value: bytes) -> Entry:
    return Entry(key=key, value=value)


class FakeContext:
    """A plugin context with tasks in the test's task group."""

    def __init__(self, store: Store, group: asyncio.TaskGroup, **settings: Any) -> None:
        self.api, self.settings = SimpleNamespace(kv=store), Settings(**settings)
        self.logger = logging.getLogger("registry.plugin.schema")
        self.tasks = SimpleNamespace(supervise=lambda run, name: group.create_task(run()))
        self.group = group
        self.is_server = True

    def as_context(self) -> Any:
        return cast("Any", self)


async def refused(validator: WriteValidator, key: str, value: bytes) -> str:
    try:
        await validator.validate([write(key, value)])
    except WriteRefused as error:
        return error.text
    return ""


async def test_schemas_in_the_kv_store_are_followed(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("registry.plugin_api.retry_pause_s", lambda *_, **__: 0.0)
    store, validator = Store(), WriteValidator()
    async with asyncio.TaskGroup() as group:
        context = FakeContext(store, group, prefixes={"n/": DIGITS}, keys="s/").as_context()
        validator.begin(context)
        waiting = group.create_task(refused(validator, "app/a", b"1"))
        await store.requests(1)
        assert not waiting.done()
        store.answers.put_nowait(None)
        store.answer(7, entry("s/app/", b'{"type": "string"}'), entry("s/", b""))
        assert (await waiting).startswith("app/a breaks the schema of app/")
        assert (await refused(validator, "n/a", b"x")).startswith("n/a breaks")
        await store.requests(2)
        store.answer(9, entry("s/app/", b'{"type": 5}'))
        await store.requests(1)
        assert await refused(validator, "app/a", b"1") == (
            "app/a cannot be checked: s/app/ is not a schema"
        )
        store.answer(3)  # a lower index, without schemas
        await store.requests(1)
        assert await refused(validator, "app/a", b"1") == ""
        assert store.asked == [("s/", index) for index in (0, 0, 7, 9, 3)]
        assert "not a schema key=s/app/" in caplog.text
        context.settings = Settings(prefixes={"new/": False})
        # this also stops the watch of the KV store, or the task group would never end
        validator.begin(context)
        assert (await refused(validator, "new/a", b"1")).startswith("new/a breaks")
        assert await refused(validator, "n/a", b"x") == ""
        context.settings = Settings(keys="s/")
        validator.begin(context)
        waiting = group.create_task(refused(validator, "new/a", b"1"))
        await store.requests(1)
        validator.begin(context)  # the settings change while a write waits
        store.answer(3)
        assert await waiting == ""
        context.settings = Settings(prefixes={"new/": False})
        validator.begin(context)


def test_each_agent_of_a_process_has_its_own_schemas() -> None:
    (given,) = registry_schema.registry_kv_validators()

    async def live(schema: bytes) -> str:
        store = Store()
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(refused(cast("Any", given), "app/a", b"1"))
            await asyncio.sleep(0)  # the write arrives before the plugin has started
            context = FakeContext(store, group, keys="s/").as_context()
            await registry_schema.registry_start(context)
            store.answer(7, entry("s/app/", schema))
            reason = await waiting
            context.settings = Settings(prefixes={"new/": False})  # ends the watch
            await registry_schema.registry_settings_changed(context)
        return reason

    assert asyncio.run(live(b"true")) == ""
    assert "breaks the schema" in asyncio.run(live(b"false"))


async def test_writes_are_rejected_if_schemas_do_not_load(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(following, "LOADING_S", 0.01)
    validator = WriteValidator()
    assert await refused(validator, "a", b"") == "the schemas are not loaded yet; try again"
