"""The metrics of one pool. The label `network` tells the LAN from the WAN pool."""

import time
from typing import Final

from registry.membership.serf.values import MemberEvent, MemberEventKind, SerfEvent, UserEvent
from registry.membership.swim.context import Measured
from registry.values.telemetry.recorder import Recorder

#: A member that returns this soon after it has failed is counted in `serf.member.flap`.
FLAP_S: Final = 60.0


class PoolMetrics:
    def __init__(self, recorder: Recorder, network: str) -> None:
        self._recorder = recorder
        self._network = network
        #: When each currently failed member failed, by name.
        self._failed_at_s: dict[str, float] = {}

    def count(self, name: str, amount: float = 1) -> None:
        self._recorder.count(name, amount, network=self._network)

    def sample(self, name: str, value: float) -> None:
        self._recorder.sample(name, value, network=self._network)

    def record(self, measured: Measured) -> None:
        if measured.took_ms is None:
            self.count(measured.name)
        else:
            self.sample(measured.name, measured.took_ms)

    def count_event(self, event: SerfEvent) -> None:
        """Count an event. Its name is left out of the metric, because ACLs protect such names."""
        if not isinstance(event, MemberEvent):
            self.count("serf.events" if isinstance(event, UserEvent) else "serf.queries")
            return
        kind = event.kind
        now_s = time.monotonic()
        self.count(f"serf.member.{'left' if kind is MemberEventKind.LEAVE else kind.name.lower()}")
        failed_at_s = self._failed_at_s.pop(event.member.name, None)
        if kind is MemberEventKind.FAILED:
            self._failed_at_s[event.member.name] = now_s
        elif kind is MemberEventKind.JOIN and failed_at_s and now_s - failed_at_s < FLAP_S:
            self.count("serf.member.flap")
