"""Decides when to send the alarm and the recovery message of an outage. It reads no clock."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from .messages import Message
from .outages import Outage
from .settings import Settings


@dataclass(slots=True)
class Incident:
    """The outages of one service, or of one failed node, with the short breaks between them."""

    outages: list[Outage] = field(default_factory=list)  # empty while the service is up
    down_s: float = 0.0  # the total downtime
    up_s: float = 0.0  # the time since the last outage ended

    def remaining_s(self, settings: Settings) -> float:
        """The time until the alarm is due or, if the service is up, until the incident closes."""
        if not self.outages:
            return settings.wait_s - self.up_s
        if all(outage.is_starting for outage in self.outages):
            return max(settings.start_s, settings.wait_s) - self.down_s
        return settings.wait_s - self.down_s


class Incidents:
    """The open incidents by subject, which is "service NAME" or "node NAME"."""

    def __init__(self, alarmed: Iterable[str], now_s: float) -> None:
        self.open = {subject: Incident() for subject in alarmed}
        self._updated_s = now_s

    def update(
        self, outages: Iterable[Outage], alarms: Mapping[str, Message], now_s: float
    ) -> None:
        """Add the elapsed time to each incident, and assign the current `outages` to incidents."""
        elapsed_s = now_s - self._updated_s
        self._updated_s = now_s
        for incident in self.open.values():
            if incident.outages:
                incident.down_s += elapsed_s
                incident.up_s = 0.0
            else:
                incident.up_s += elapsed_s
            incident.outages = []
        reported = {name: subject for subject, alarm in alarms.items() for name in alarm.services}
        for outage in outages:
            # A service that already has an alarm stays in that incident, even if the cause changes.
            if outage.service in reported:
                subject = reported[outage.service]
            elif outage.failed_node and f"node {outage.failed_node}" not in alarms:
                subject = f"node {outage.failed_node}"
            else:
                subject = f"service {outage.service}"
            self.open.setdefault(subject, Incident()).outages.append(outage)
