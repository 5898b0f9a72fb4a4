"""Each rule, the edits that remove it, and what notices that. A campaign tries them."""

from mutations.discovery_rules import DISCOVERY_RULES
from mutations.disk_rules import DISK_RULES
from mutations.engine_rules import ENGINE_RULES
from mutations.member_rules import MEMBER_RULES
from mutations.overload_rules import OVERLOAD_RULES
from mutations.pool_rules import POOL_RULES
from mutations.procedure_rules import PROCEDURE_RULES
from mutations.raft_rules import RAFT_RULES
from mutations.release_rules import RELEASE_RULES
from mutations.restore_rules import RESTORE_RULES
from mutations.state_rules import STATE_RULES
from mutations.traffic_rules import TRAFFIC_RULES
from mutations.view_rules import VIEW_RULES
from mutations.write_rules import WRITE_RULES

RULES = (
    RAFT_RULES
    | ENGINE_RULES
    | DISK_RULES
    | MEMBER_RULES
    | POOL_RULES
    | PROCEDURE_RULES
    | RESTORE_RULES
    | STATE_RULES
    | DISCOVERY_RULES
    | TRAFFIC_RULES
    | OVERLOAD_RULES
    | VIEW_RULES
    | RELEASE_RULES
    | WRITE_RULES
)
