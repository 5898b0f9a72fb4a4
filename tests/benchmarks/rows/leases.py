"""The row in which leased instances renew. A peer without leases renews sessions instead."""

import json

from benchmarks.agents import Refused
from benchmarks.results import Figures
from benchmarks.rows.quiet_leader import with_quiet_leader
from benchmarks.rows.row import Row
from benchmarks.sides import Side

_SERVICE = {"Service": "app<<i%200>>", "ID": "i<<i>>", "Address": "10.0.0.7", "Port": 8080}


def renew(count: int, every_s: float = 30) -> Row:
    """Renew each lease once, with the token of its service."""
    pace = {"method": "PUT", "count": count, "rate": count / every_s, "seconds": every_s}

    def measure(side: Side) -> Figures:
        try:
            side.back.get("/v1/internal/ui/absent-nodes")  # Consul has neither this nor leases
        except Refused:
            body = '{"TTL": "90s"}'
            pattern = '"ID": ?"([^"]+)"'
            made = side.prepare(path="/v1/session/create", body=body, count=count, collect=pattern)
            return side.load(path="/v1/session/renew/<<i|l>>", list=made.found, **pace)
        body = json.dumps({"Service": _SERVICE, "TTL": "90s"})
        side.prepare(path="/v1/lease/register", body=body, count=count)
        path = "/v1/lease/renew?service=app<<i%200>>&id=i<<i>>"
        return with_quiet_leader(side, lambda: side.load(path=path, **pace))

    return Row(measure, is_repeatable=False)  # the leases would not outlast the other side's turns
