"""The state that a client of `/v1/stream` builds from the events it receives."""

from typing import Any

from registry.client.event_stream import StreamEvent


class Mirror:
    """The items by topic and key."""

    def __init__(self) -> None:
        self.state: dict[str, dict[str, Any]] = {}
        #: The id of the last "ready" event.
        self.last_id = ""
        #: The number of "reset" events.
        self.resets = 0

    def take(self, event: StreamEvent) -> None:
        if event.kind == "reset":
            self.state[event.data["Topic"]] = {}
            self.resets += 1
        elif event.kind == "change":
            items = self.state.setdefault(event.data["Topic"], {})
            if event.data["Value"] is None:
                items.pop(event.data["Key"], None)
            else:
                items[event.data["Key"]] = event.data["Value"]
        elif event.kind == "ready":
            self.last_id = event.id
