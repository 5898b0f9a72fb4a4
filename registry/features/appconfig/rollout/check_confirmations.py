"""The query and the command with which an agent confirms that checks have passed again."""

from typing import Annotated, Final, override

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.features.appconfig.rollout.storage import CANARIES, asked_topic, put_canary
from registry.features.appconfig.tables.reports import bucket_of
from registry.state.acl.declarations import any_token, unfiltered
from registry.state.base import Command, Query, Transaction
from registry.state.catalog.records import fold, get_service
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.fields.bounds import Bound, Unsigned

#: The most instances in one command.
CONFIRMED_AT_ONCE: Final = 64


class AskedChecks(
    Query[list[tuple[int, int]]], tag="config-asked-checks", frozen=True, kw_only=True
):
    """Returns the instances on a node whose checks a rollout wants confirmed.

    Each is a pair of a hash of the instance's id (`bucket_of`) and the Raft index of the request.
    The hash does not reveal the id, so the query needs no permission.
    """

    node: str

    uses_subject_index = True
    authorize = any_token
    visible = unfiltered

    @override
    def run(self, reader: Reader) -> tuple[int, list[tuple[int, int]]]:
        asked = (each for each in CANARIES.scan(reader, fold(self.node)) if each.asked_index)
        return 0, sorted({(bucket_of(each.instance.id), each.asked_index) for each in asked})

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (asked_topic(self.node),)


class ConfirmChecks(Command[None], tag="config-confirm-checks", frozen=True, kw_only=True):
    """Record that the checks of some instances have passed. Outdated confirmations are ignored."""

    node: str
    service: str
    #: For each instance: its id, and the `asked_index` of the request being confirmed.
    instances: Annotated[tuple[tuple[str, Unsigned], ...], Bound(max_length=CONFIRMED_AT_ONCE)]

    repeatable = True

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        permissions.validate("service", self.service, "write")

    @override
    def apply(self, tx: Transaction) -> None:
        for instance, index in self.instances:
            service = get_service(tx, self.node, instance)
            if index and service is not None and service.name == self.service:
                for canary in list(CANARIES.scan(tx, fold(self.node), fold(instance))):
                    if canary.asked_index == index:
                        put_canary(tx, canary, replace(canary, asked_index=0))
