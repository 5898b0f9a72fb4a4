"""Tells a chat when a service is down or back, or a release needs attention.

The leader runs two tasks, which share only the plugin's store. `follower` reads the timeline and
puts messages into an outbox, and `sender` delivers them. `outages` finds what is down now, and
`incidents` decides when that is worth a message.
"""

from registry.hooks import LeaderTask, hookimpl
from registry.plugin_api import Rule

from .follower import follow_timeline
from .sender import send_messages
from .settings import Settings


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
def registry_permissions() -> list[Rule]:
    return [
        Rule("service", "read"),
        Rule("node", "read"),
        Rule("key", "read", prefix="config/"),
        Rule("acl", "read"),  # for the author of a change
    ]


@hookimpl
def registry_leader_tasks() -> list[LeaderTask]:
    return [
        LeaderTask(name="follow", run=follow_timeline),
        LeaderTask(name="send", run=send_messages),
    ]
