"""A minimal publish/subscribe mechanism, so that an object need not know its listeners."""

from collections.abc import Callable


class Publisher[T]:
    """Passes each event to all subscribers at once, in the order in which they subscribed."""

    def __init__(self) -> None:
        self._subscribers: list[Callable[[T], object]] = []

    def subscribe(self, subscriber: Callable[[T], object]) -> None:
        """Call `subscriber` with each later event. Its errors are raised by `publish`."""
        self._subscribers.append(subscriber)

    def unsubscribe(self, subscriber: Callable[[T], object]) -> None:
        self._subscribers.remove(subscriber)

    def publish(self, event: T) -> None:
        for subscriber in self._subscribers:
            subscriber(event)
