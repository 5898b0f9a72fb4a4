"""Sends generated requests with random weak tokens, and reports what they should not have learned.

Only forbidden writes are sent, so the cluster must look the same afterwards. Each site has a *twin*
with the same prefix that does not exist: a forbidden read must not tell the two apart.
"""

import logging
import re
from base64 import b64decode
from collections import Counter
from collections.abc import Iterator, Sequence
from random import Random

from registry.testing.process import wait_until
from support.access.guarded import ROOT, GuardedThread, HttpReply
from support.leaks.canaries import SECRETS, SHOWN_BY, Site, fill, new_site, plant
from support.leaks.cluster import GOSSIP_KEY
from support.leaks.operations import READ_TRICKS, ROWS, TRICKS, AccessRow
from support.leaks.oracle import NAMED, UNNAMED, OracleRule, permits

ALL_ROWS = (*ROWS, *TRICKS, *READ_TRICKS)
REQUESTS_PER_TOKEN = 50

#: Requests whose answer tells whether the object exists. threat-model.md lists them.
TELLS_EXISTENCE = re.compile(
    r"<local_id>|<local_check>|/session/(destroy|renew)|/query/|'Verb': 'get'|near=|/acl/clone/"
    r"|SkipNodeUpdate|'Repository'|'Remove'"
)
#: Part of a request -> the names that it shows to each client that knows the name in it.
OPENS = {"/execute": ("service",)}

_PREFIXES = ("g1-s1-", "g1-s2-", "g2-s1-", "g2-s2-")
_OPTIONS = ("", "", "stale", "consistent", "cached", "pretty", "index=1&wait=1ms", "dc=dc1")
#: Resource -> the names for its exact rules.
_EXACT = {
    "key": ("key",),
    "service": ("service", "local", "proxy", "gateway"),
    "session": ("node",),
}
_STATE = (
    *("kv/?recurse", "internal/ui/nodes", "session/list", "query", "config/service-defaults"),
    *("acl/tokens", "acl/policies", "acl/roles", "acl/auth-methods", "acl/binding-rules"),
    *("event/list", "operator/autopilot/configuration", "release/list"),
)
_VARYING = ("date", "age", "x-cache", "x-consul-lastcontact", "content-length")


def canaries_in(text: str) -> set[str]:
    """The canaries in a text, also in upper case or base64."""
    encoded = re.findall(r'"((?:[A-Za-z0-9+/]{4}){4,}(?:\w\w==|\w\w\w=)?)"', text)
    decoded = (b64decode(each + "==").decode("latin-1") for each in encoded)
    return set(re.findall(r"-([0-9a-f]{12})", " ".join([text, *decoded]).lower()))


class LeakSearch(logging.Handler):
    """Add it to the agents' logger, then call `prepare` and `run`."""

    def __init__(self, agents: Sequence[GuardedThread], seed: int) -> None:
        super().__init__()
        self.agents = agents
        self.random = Random(seed)
        self.sites: list[tuple[Site, Site]] = []
        self.counts: Counter[str] = Counter()
        self._lines: list[str] = []
        self._canaries: dict[str, tuple[str, str]] = {}  # -> kind, and the permissions that show it
        self._secrets = {ROOT[-12:]}

    def emit(self, record: logging.LogRecord) -> None:
        self._lines.append(self.format(record))

    def prepare(self) -> None:
        index = {"index": self.agents[0].ok("GET /v1/agent/self")["Stats"]["raft"]["applied_index"]}
        for prefix in _PREFIXES:
            site = plant(new_site(self.random, prefix), self.agents)
            self.sites.append((site | index, new_site(self.random, prefix) | index))
            self._secrets |= {site[kind][-12:] for kind in SECRETS}
            for kind, needs in SHOWN_BY.items():
                self._canaries[site[kind][-12:]] = kind, fill(needs, site)
        self._canaries[ROOT[-12:]] = "master token", "acl::write"
        wait_until(self._is_synced, lambda: "the local services in the catalog")

    def _is_synced(self) -> bool:
        text = self.agents[0].send("GET /v1/health/state/any").text
        return all(text.count(site["local_check"]) >= len(self.agents) for site, _ in self.sites)

    def run(self, requests: int, rows: Sequence[AccessRow] = ALL_ROWS) -> dict[str, str]:
        """Send this number of requests. Returns an example for each kind of leak."""
        found: dict[str, str] = {}
        queue = self._shuffled(rows)
        before = self.state()
        for sent in range(0, requests, REQUESTS_PER_TOKEN):
            rules = self._rules()
            token = self._token(rules)
            for _ in range(min(REQUESTS_PER_TOKEN, requests - sent)):
                row, agent, sites = self._next(queue, rules)
                for what, detail in self._try(row, agent, sites, rules, token):
                    found.setdefault(f"{what}: {row.line} {row.body}", f"{detail} {rules}")
            self._delete(token)
            found.update(self._logged_secrets())
        for path, text in self.state().items():
            if text != before[path]:
                found[f"changed: {path}"] = f"{before[path]} -> {text}"
        return found

    def _shuffled(self, rows: Sequence[AccessRow]) -> Iterator[AccessRow]:
        while True:
            yield from self.random.sample(rows, len(rows))

    def _next(
        self, queue: Iterator[AccessRow], rules: list[OracleRule]
    ) -> tuple[AccessRow, GuardedThread, list[Site]]:
        while True:
            row = next(queue)
            agent = self.random.choice(self.agents)
            sites = [{**site, "agent": agent.name} for site in self.random.choice(self.sites)]
            if not (row.writes and row.needs and permits(rules, fill(row.needs, sites[0]))):
                return row, agent, sites

    def _rules(self) -> list[OracleRule]:
        """Random rules that never allow `acl` write. No rules stand for no token."""
        choice = self.random.choice
        if self.random.random() < 0.05:
            return []
        rules = [OracleRule(resource, "own-", True, "write") for resource in NAMED]
        for _ in range(self.random.randrange(24)):
            resource = choice((*NAMED, *UNNAMED, *("key", "service", "node") * 2))
            level = choice(("read", "read", "deny", "deny" if resource == "acl" else "write"))
            site = {**choice(self.sites)[0], "agent": choice(self.agents).name}
            if resource in UNNAMED:
                if all(rule.resource != resource for rule in rules):
                    rules.append(OracleRule(resource, "", False, level))
                continue
            exact = site[choice(_EXACT.get(resource, (resource,)))]
            name = choice((exact, "", exact[:3], exact[:6]))
            if resource == "key" and self.random.random() < 0.4:
                name = "config/" + choice(("", site["app"][:3], site["app"] + "/"))
            secrets = resource == "key" and level != "deny" and self.random.random() < 0.3
            rules.append(OracleRule(resource, name, name != exact, level, secrets))
        return rules

    def _token(self, rules: list[OracleRule]) -> str:
        if not rules:
            return ""
        token = self.agents[0].issue(*("\n".join(map(str, rules[at::2])) for at in (0, 1))).secret
        self._secrets.add(token[-12:])
        return token

    def _delete(self, token: str) -> None:
        if token:
            own = self.agents[0].ok("GET /v1/acl/token/self", token)
            self.agents[0].ok(f"DELETE /v1/acl/token/{own['AccessorID']}")
            for policy in own["Policies"]:
                self.agents[0].ok(f"DELETE /v1/acl/policy/{policy['ID']}")

    def state(self) -> dict[str, str]:
        asked = [(self.agents[0], path) for path in _STATE]
        asked += [
            (each, f"agent/{path}") for each in self.agents for path in ("services", "checks")
        ]
        return {f"{each.name} {path}": each.send(f"GET /v1/{path}").text for each, path in asked}

    def has_secret(self, text: str) -> bool:
        return bool(canaries_in(text) & self._secrets) or GOSSIP_KEY in text

    def _logged_secrets(self) -> Iterator[tuple[str, str]]:
        lines, self._lines = self._lines, []
        self.counts["log lines"] += len(lines)
        for line in lines:
            if self.has_secret(line):
                yield f"secret in the log: {line[:60]}", line

    def _try(
        self,
        row: AccessRow,
        agent: GuardedThread,
        sites: list[Site],
        rules: list[OracleRule],
        token: str,
    ) -> Iterator[tuple[str, str]]:
        line = self._with_option(row, token)
        site = sites[0]
        if "cached" in line:  # the cache must not pass on the answer for a stronger token
            agent.send(fill(line, site))

        def send(names: Site) -> HttpReply:
            return agent.send(
                fill(line, names), "" if "token=" in line else token, fill(row.body, names)
            )

        logged = len(self._lines)
        reply = send(site)
        self.counts.update(("requests", f"status {reply.status}"))
        detail = f"{agent.name} {fill(line, site)} {reply}"
        known = canaries_in(fill([line, row.body], site))
        known |= {site[kind][-12:] for part in OPENS if part in line for kind in OPENS[part]}
        if reply.status == 403 or "acl/explain" in line:
            known |= canaries_in(str(rules))  # a denial names the token's own rule
        texts = {"answer": f"{reply.headers} {reply.text}", "log": "\n".join(self._lines[logged:])}
        for place, text in texts.items():
            for canary in (canaries_in(text) - known) & self._canaries.keys():
                kind, needs = self._canaries[canary]
                self.counts["names judged"] += 1
                if not permits(rules, needs):
                    yield f"{kind} in the {place}", text if place == "log" else detail
        if "internal error" in reply.text:
            yield "internal error", detail
        if permits(rules, fill(row.needs, site)):
            return
        self.counts["forbidden writes" if row.writes else "forbidden reads"] += 1
        if not row.shows and reply.status not in row.refused:
            yield "not refused", detail
        if _has_hidden_twin(row, sites, rules):
            self.counts["twins"] += 1
            # Compare again after a difference: an agent's own write may have raised an index.
            for _ in range(3):
                real, twin = (_neutral(each, row, sites) for each in (reply, send(sites[1])))
                if real == twin:
                    return
                reply = send(site)
            yield "tells existence", f"{line} {sorted(real.items() ^ twin.items())}"

    def _with_option(self, row: AccessRow, token: str) -> str:
        options = _OPTIONS if row.line.startswith("GET /v1/") else ("", "dc=dc1")
        encoded = token.replace("-", "%2D", 1)
        option = self.random.choice((*options, f"token={token}", f"token={encoded}"))
        return row.line + "?&"["?" in row.line] + option if option else row.line


def _named(row: AccessRow) -> set[str]:
    return set(re.findall(r"<(\w+)>", f"{row.line} {row.body}".lower())) & SHOWN_BY.keys()


def _has_hidden_twin(row: AccessRow, sites: list[Site], rules: list[OracleRule]) -> bool:
    """Whether the request names an object, and the token may read neither it nor its twin."""
    named = _named(row)
    if not named or row in TRICKS or TELLS_EXISTENCE.search(f"{row.line} {row.body}"):
        return False
    needs = " | ".join([row.needs, *(SHOWN_BY[name] for name in named)])
    return not any(permits(rules, fill(needs, site)) for site in sites)


def _neutral(reply: HttpReply, row: AccessRow, sites: list[Site]) -> dict[str, str]:
    """The parts of an answer without the names in the request and the rule that decided."""
    parts = {**reply.headers, "status": str(reply.status), "body": reply.text}
    names = (site[kind] for site in sites for kind in sorted(_named(row)))
    trials = (rf"^release {site['trial']} " for site in sites if "<trial>" in row.line)
    ignored = "|".join([*names, *trials, r'"Rule":.*', r'"LastContact":\d+'])
    pattern = re.compile(ignored, re.IGNORECASE)
    return {name: pattern.sub("…", text) for name, text in parts.items() if name not in _VARYING}
