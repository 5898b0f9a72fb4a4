"""The responses of the ACL endpoints that Consul lacks, and the explanation of a denial."""

from typing import TypedDict


class RuleObject(TypedDict):
    Resource: str
    Name: str
    Prefix: bool
    Access: str
    Policy: str


class DecisionObject(TypedDict):
    Resource: str
    Name: str
    Access: str
    Allowed: bool
    Rule: str
    Policy: str


class ExplanationObject(TypedDict):
    AccessorID: str
    DefaultPolicy: str
    Mode: str
    Rules: list[RuleObject]
    Decisions: list[DecisionObject]


class RecorderObject(TypedDict):
    Node: str
    Since: str | None
    Error: str


class SuggestionObject(TypedDict):
    AccessorID: str
    Rules: str
    Complete: bool
    Servers: list[RecorderObject]


class DenialObject(TypedDict):
    """The header `X-Registry-Denied`."""

    Resource: str
    Name: str
    Access: str
    AccessorID: str
    Rule: str
    Policy: str
