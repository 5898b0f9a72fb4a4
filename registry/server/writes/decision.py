"""Decides what the leader does with a command before it submits the command to consensus.

`Proposer.propose` gathers the `Facts`, and takes the steps that `decide` returns. Each step may
refuse the command. Most commands need no step.
"""

import enum

import msgspec


class Facts(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """What may keep the leader from submitting one command at once."""

    #: An operator has frozen the servers, and the command does not change the freeze.
    is_frozen: bool
    #: The cluster has another leader, and reads do not wait for the command.
    has_split_brain: bool
    #: The cluster is not yet known to have `WRITING_LEVEL`.
    may_lack_writing_level: bool
    #: The command, or a field that it sets, was introduced after the first feature level.
    needs_level: bool
    #: The command changes more records of a node than one log entry should.
    is_large: bool


class Step(enum.Enum):
    REFUSE_AS_FROZEN = enum.auto()  # `apply` would too, but clients' retries would fill the log
    REFUSE_AS_SPLIT = enum.auto()
    REACH_WRITING_LEVEL = enum.auto()
    CHECK_NEEDED_LEVEL = enum.auto()
    PROPOSE_PARTS = enum.auto()


def decide(facts: Facts) -> list[Step]:
    """Return the steps that come before the submission, in their order."""
    if facts.is_frozen:
        return [Step.REFUSE_AS_FROZEN]
    if facts.has_split_brain:
        return [Step.REFUSE_AS_SPLIT]
    steps = []
    if facts.may_lack_writing_level:
        steps.append(Step.REACH_WRITING_LEVEL)
    if facts.needs_level:
        steps.append(Step.CHECK_NEEDED_LEVEL)
    if facts.is_large:
        steps.append(Step.PROPOSE_PARTS)
    return steps
