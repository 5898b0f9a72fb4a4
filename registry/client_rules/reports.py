"""How a program reports to the agent which release its instance runs."""

from collections.abc import Mapping
from typing import Final

#: How often a report is repeated. Restoring a snapshot or removing the node deletes the previous
#: report without notice.
REPEAT_S: Final = 60.0

#: The query parameter that keeps the agent from taking a read for a report. A program that sends
#: reports adds it, because it may reject what it has read.
READ_IS_NO_REPORT: Final[Mapping[str, str]] = {"report": "false"}


def is_instance_known(headers: Mapping[str, str]) -> bool:
    """Whether the response to a report says that the application has the reporting instance.

    Warn only after a repeated report, because an instance may register after its first read.
    """
    return "x-registry-waiting" not in headers
