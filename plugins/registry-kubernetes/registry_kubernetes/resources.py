"""The kind of object whose model in lightkube is stricter than Kubernetes."""

from typing import Any

from lightkube.resources import core_v1


class Service(core_v1.Service):
    """A Service whose status is not checked, because the mirror does not read it.

    Controllers write the status, and a condition there may have `lastTransitionTime: null`. One
    such Service would make the whole list unreadable.
    """

    status: Any = None
