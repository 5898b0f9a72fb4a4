"""Each rule, the edits that remove it, and what notices that. A campaign tries them.

An edit quotes the source, so it breaks when that code is reworded. That price is worth paying only
where a missed bug loses or leaks data: in Raft, disks, the state, writes and permissions.
"""

from mutations.disk_rules import DISK_RULES
from mutations.engine_rules import ENGINE_RULES
from mutations.member_rules import MEMBER_RULES
from mutations.permission_rules import PERMISSION_RULES
from mutations.raft_rules import RAFT_RULES
from mutations.restore_rules import RESTORE_RULES
from mutations.state_rules import STATE_RULES
from mutations.write_rules import WRITE_RULES

RULES = (
    RAFT_RULES
    | ENGINE_RULES
    | DISK_RULES
    | MEMBER_RULES
    | RESTORE_RULES
    | STATE_RULES
    | PERMISSION_RULES
    | WRITE_RULES
)
