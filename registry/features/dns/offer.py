"""`Offer`: the instances that a reply may have, with all that the resolver needs to know of them.

Offers can be joined. So after a change, a large service costs only the offers of its changed pages.
"""

from collections.abc import Iterable
from typing import Final

import msgspec

from registry.features.dns.records import AnswerRecord
from registry.state.lists.pages import size_of_objects
from registry.values.catalog import InstanceHealth

#: The estimated memory of an address with its record.
_ADDRESS_BYTES: Final = 256


class Offer(msgspec.Struct):
    instances: list[InstanceHealth]
    #: The distinct weights of the instances.
    weights: set[int]
    #: Whether no instance has a host name.
    has_only_ips: bool
    fails_open: bool
    prefers_zone: bool
    #: For a question about addresses: the record of each, with its instances' highest weight.
    addresses: dict[AnswerRecord, int] = {}

    def add_address(self, answer: AnswerRecord, weight: int) -> None:
        self.addresses[answer] = max(weight, self.addresses.get(answer, weight))

    def size(self) -> int:
        return size_of_objects(self.instances) + _ADDRESS_BYTES * len(self.addresses)

    @classmethod
    def joined(cls, parts: Iterable[Offer]) -> Offer:
        whole = cls([], set(), has_only_ips=True, fails_open=False, prefers_zone=False)
        for part in parts:
            whole.instances += part.instances
            whole.weights |= part.weights
            whole.has_only_ips &= part.has_only_ips
            whole.fails_open |= part.fails_open
            whole.prefers_zone |= part.prefers_zone
            if len(whole.weights) > 1:
                for answer, weight in part.addresses.items():
                    whole.add_address(answer, weight)
            else:
                whole.addresses |= part.addresses
        return whole
