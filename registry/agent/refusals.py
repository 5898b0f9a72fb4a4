"""The reasons why an agent currently refuses requests. `registry status` shows them."""

from registry.values.telemetry.publisher import Publisher


class Refusals:
    """The current reasons. A failing part of the agent sets its reason until it recovers."""

    def __init__(self) -> None:
        self.changed = Publisher[None]()
        self._reasons: dict[object, str] = {}

    def set(self, part: object, reason: str) -> None:
        if self._reasons.get(part) != reason:
            self._reasons[part] = reason
            self.changed.publish(None)

    def clear(self, part: object) -> None:
        if self._reasons.pop(part, None):
            self.changed.publish(None)

    def text(self) -> str:
        """Return all reasons, or "" if the agent serves."""
        return "; ".join(self._reasons.values())
