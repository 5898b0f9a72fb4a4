"""Which values a configuration lacks, and which of them a schema marks as secrets."""

import json

import pytest
from pydantic import BaseModel, Field, SecretBytes, SecretStr

from registry.appconfig.documents.configuration import merge
from registry.appconfig.documents.schema_violations import mismatches
from support.inputs.documents import file, override

SECRET = {"type": "string", "writeOnly": True}


class Login(BaseModel):
    password: SecretStr
    user: str = "app"


class Database(Login):
    host: str


class Defaults(BaseModel):
    size: int = 1


class Settings(BaseModel):
    key: SecretBytes | None
    login: Login
    nested: dict[str, Login] = {}
    optional: Login | None = None
    replicas: list[Database] = []


def gaps(schema, *sources, **others):
    """The gaps of each error, with a star for a secret; "" for a wrong value."""
    files = {name: json.dumps(rules).encode() for name, rules in {"s": schema, **others}.items()}
    return [
        " ".join(gap.name + "*" * gap.is_secret for gap in error.gaps)
        for error in mismatches(files, merge(sources))
    ]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("{}", []),
        ("optional: {user: a}", ["optional.password*"]),
        ("optional: {user: 1}", [""]),
        ("optional: 1", [""]),
        ("replicas: [{host: a}, {password: b}]", ["replicas[0].password*", "replicas[1].host"]),
        ("nested: {404: {}}", ["nested.404.password*"]),
        ("nested: {'007': {}}", ["nested.007.password*"]),
        ("nested: {'a/b~ é%20': {}}", ["nested.a/b~ é%20.password*"]),
        ("nested: {a: {password: null}}", [""]),
    ],
)
def test_a_schema_of_pydantic(text, expected):
    assert sorted(gaps(Settings.model_json_schema(), file(text))) == sorted(
        ["key*", "login.password*", *expected]
    )


def test_a_missing_object_has_the_gaps_of_all_that_it_requires():
    class Model(BaseModel):
        db: Database | None
        pool: Defaults
        token: SecretStr = Field(alias="api-token")

    expected = ["db.password* db.host", "pool", "api-token*"]
    assert gaps(Model.model_json_schema(), file("{}")) == expected


@pytest.mark.parametrize("draft", ["04", "07"])
def test_older_drafts(draft):
    schema = {"$schema": f"http://json-schema.org/draft-{draft}/schema#", "required": ["a"]}
    schema |= {"properties": {"a": {"$ref": "#/definitions/a"}}, "definitions": {"a": SECRET}}
    assert gaps(schema, file("{}")) == ["a*"]


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        ({"allOf": [{"required": ["a"]}]}, "a*"),
        ({"if": {"required": ["tls"]}, "then": {"required": ["a"]}}, "a*"),
        ({"dependentRequired": {"tls": ["a"]}}, "a*"),
        ({"oneOf": [{"required": ["a_file"]}, {"required": ["a"]}]}, "a*"),
        ({"required": ["o"]}, "o.user*"),
        ({"required": ["no"]}, "no"),
    ],
)
def test_the_mark_counts_wherever_the_value_is_required(rules, expected):
    properties = {"a": SECRET, "o": {"writeOnly": True, "required": ["user"]}}
    properties["no"] = {"writeOnly": False, "default": {"writeOnly": True}}
    assert gaps({"properties": properties} | rules, file("tls: true")) == [expected]


def test_one_schema_may_mark_what_another_requires():
    assert gaps({"required": ["a"]}, file("{}"), own={"properties": {"a": SECRET}}) == ["a*"]


def test_a_schema_that_requires_itself():
    schema = {"required": ["a", "b"], "additionalProperties": {"$ref": "#"}}
    assert "*" not in str(gaps(schema, file("{}")))


def test_a_secret_is_present_and_its_keys_are_never_named():
    schema = {"required": ["a"], "properties": {"a": {"additionalProperties": {"required": ["b"]}}}}
    assert gaps(schema, override("a", secret="s")) == []
    assert gaps(schema, override("a", '{"hunter2": {}}', secret="s")) == [""]
