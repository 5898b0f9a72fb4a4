"""The responses of the ACL endpoints that Consul lacks, and the explanation of a denial."""

from typing import TypedDict

import msgspec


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


class TokensInUse(msgspec.Struct, frozen=True, rename="pascal"):
    """The agent, default and DNS tokens of a datacenter's live agents."""

    accessors: list[str]
    #: False while the leader awaits an agent's report, as after an election or the agent's start.
    complete: bool
