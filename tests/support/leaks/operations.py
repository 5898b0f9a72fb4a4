"""A request for each operation of the API, with the permissions that it needs.

The names in angle brackets are those of `canaries`; `<agent>` is the agent that is asked.
"""

from typing import Any, NamedTuple

from support.leaks import canaries

NO_ROW = (
    "{0} has no row: add an AccessRow to tests/support/leaks/operations.py, with a valid request "
    'and the permissions that it needs, such as AccessRow("{0}", "operator::read")'
)


class AccessRow(NamedTuple):
    line: str  # "METHOD URL"
    needs: str  # as `oracle.parse_needs` reads them; "" = open to all
    body: Any = ""
    shows: str = ""  # for a filtered answer: a text that it has only with the permissions
    refused: tuple[int, ...] = (403,)  # otherwise: the status without the permissions
    allowed: int = 200  # the status with the permissions
    consumes: bool = False  # whether the site is incomplete afterwards

    @property
    def writes(self) -> bool:
        return not self.line.startswith("GET") and not self.shows


def _rows(needs: str, *lines: str, **more: Any) -> list[AccessRow]:
    return [AccessRow(line, needs, **more) for line in lines]


def _gets(needs: str, paths: str, **more: Any) -> list[AccessRow]:
    return _rows(needs, *(f"GET /v1/{path}" for path in paths.split()), **more)


def _txn(needs: str, kind: str, verb: str, shows: str = "", **fields: Any) -> AccessRow:
    body = [{kind: {"Verb": verb, **fields}}]
    return AccessRow("PUT /v1/txn", needs, body, shows, (409,), consumes="delete" in verb)


KEY = "key:<key>:read"
KEY_W = "key:<key>:write"
NODE = "node:<node>:read"
NODE_W = "node:<node>:write"
SERVICE = "service:<service>:read"
SERVICE_W = "service:<service>:write"
LOCAL = "service:<local>:read"
LOCAL_W = "service:<local>:write"
SESSION = "session:<node>:read"
SESSION_W = "session:<node>:write"
INSTANCE = f"{NODE} {SERVICE}"
AGENT_W = "agent:<agent>:write"
ACL_W = "acl::write"
OPERATOR_W = "operator::write"

_OPEN = [
    AccessRow("GET /", "", allowed=301),
    *_rows("", "GET /robots.txt", "GET /ui/", "GET /ui/panels/frame", "GET /v1/internal/ui/start"),
    *_gets("", "status/leader status/peers catalog/datacenters coordinate/datacenters"),
    *_gets("", "status/ready"),
    *_gets("", "openapi.json agent/version acl/replication acl/info/<legacy> internal/ui/panels"),
    *_gets("", "connect/ca/roots agent/connect/ca/roots", allowed=404),  # no auto_encrypt
    AccessRow("PUT /v1/acl/bootstrap", "", allowed=403),
    AccessRow("GET /v1/acl/oidc/methods", ""),
    *_rows("", "POST /v1/acl/oidc/auth-url", "POST /v1/acl/oidc/callback", body={}, allowed=403),
    AccessRow("POST /v1/acl/explain", "", {"Requests": []}),
    AccessRow("POST /v1/internal/acl/authorize", "", []),
]

_KEYS = [
    *_gets(KEY, "kv/<key> kv/<key>?raw"),
    *_gets(
        KEY,
        "kv/?recurse kv/?keys kv/<prefix>?recurse kv/<key>?recurse kv/<key>?keys",
        shows="<key>",
    ),
    *_gets(KEY, "stream?topic=prefix: stream?topic=names:<prefix>", shows="<key>"),
    *_gets(KEY, "stream?topic=key:<key>", shows="<session>"),
    *_gets(KEY, "internal/ui/search?text=<prefix>", shows="<key>"),
    _txn(KEY, "KV", "get", "<session>", Key="<key>"),
    _txn(KEY, "KV", "get-tree", "<key>", Key="<prefix>"),
    _txn(KEY, "KV", "check-session", Key="<key>", Session="<session>"),
    _txn(KEY_W, "KV", "set", Key="<key>"),
    *_rows(KEY_W, "PUT /v1/kv/<key>", "PUT /v1/kv/<key>?cas=0"),
    *_rows(KEY_W, "PUT /v1/kv/<key>?release=<session>", "PUT /v1/kv/<key>?acquire=<session>"),
    *_rows(KEY_W, "DELETE /v1/kv/<key>?cas=1", "DELETE /v1/kv/<key>"),
    AccessRow("DELETE /v1/kv/<prefix>?recurse", "key:<prefix>:write-tree"),
    AccessRow("DELETE /v1/kv/?recurse", "key::write-tree"),
    _txn("key:<prefix>:write-tree", "KV", "delete-tree", Key="<prefix>"),
]

_INSTANCE = {"ID": "<instance>", "Service": "<service>", "Port": 9}
_CHECK = {"Node": "<node>", "CheckID": "<check>"}
_FIND = "internal/ui/search-catalog?text="
_CATALOG = [
    *_gets(
        NODE, "catalog/nodes catalog/node/<node> catalog/node-services/<node>", shows="<node_id>"
    ),
    *_gets(
        NODE, "internal/ui/nodes internal/ui/node/<node> health/node/<node>", shows="<node_check>"
    ),
    *_gets(NODE, "stream?topic=nodes stream?topic=node:<node>", shows="<node_check>"),
    *_gets(NODE, "stream?topic=node-summaries", shows="<node_check>"),
    *_gets(NODE, "coordinate/nodes stream?topic=node-summaries", shows="<node>"),
    *_gets(NODE, "coordinate/node/<node>"),
    *_gets(SERVICE, "catalog/services", shows="<tag>"),
    *_gets(INSTANCE, "internal/ui/services stream?topic=services", shows="<tag>"),
    *_gets(INSTANCE, "internal/ui/instances", shows="<instance>"),
    *_gets(NODE, f"{_FIND}192.0.2.1", shows="<node>"),
    *_gets(INSTANCE, f"{_FIND}<instance> {_FIND}192.0.2.1", shows="<service>"),
    *_gets(INSTANCE, "internal/ui/health/services", shows="<service>"),
    *_gets(INSTANCE, "internal/ui/health/triage", shows="<service>"),
    *_gets(NODE, "internal/ui/health/nodes", shows="<node_check>"),
    *_gets(INSTANCE, "internal/dns/explain?name=<service>", shows="<instance>"),
    *_gets(INSTANCE, "catalog/service/<service> health/service/<service>", shows="<instance>"),
    *_gets(INSTANCE, "health/checks/<service> health/state/any", shows="<check>"),
    *_gets(INSTANCE, "stream?topic=checks stream?topic=service:<service>", shows="<check>"),
    *_gets(INSTANCE, "health/services?service=<service> health/services", shows="<check>"),
    *_gets(INSTANCE, "stream?topic=instances", shows="<check>"),
    *_gets(
        f"{NODE} service:<proxy>:read",
        "catalog/connect/<service> health/connect/<service>",
        shows="<proxy>",
    ),
    *_gets(SERVICE, "config/service-defaults", shows="<service>"),
    *_gets(SERVICE, "config/service-defaults/<service>"),
    *_gets("", "internal/ui/summary"),
    *_gets(INSTANCE, "drains drains?service=<service>", shows="<node>"),
    *_gets(INSTANCE, "weights weights?service=<service>", shows="<node>"),
    *_gets(NODE, "timeline?kind=node timeline?node=<node> timeline/checks", shows="<node>"),
    *_gets(INSTANCE, "timeline?service=<service> timeline?kind=check", shows="<output>"),
    *_gets(
        INSTANCE, "timeline/checks?service=<service> timeline/checks?node=<node>", shows="<check>"
    ),
    *_gets(KEY, "timeline?prefix=<prefix> timeline?kind=lock&since=1h", shows="<key>"),
    *_gets(f"{KEY} {SESSION}", "timeline?prefix=<key>", shows="<session_name>"),
    *_gets(KEY, "stream?topic=timeline", shows="<key>"),
    *_gets("acl::read", "timeline?kind=acl&limit=1000", shows="<description>"),
    *_gets("", "operator/findings internal/ui/leader internal/ui/absent-nodes"),
    *_gets("", "internal/ui/blocked-records"),
    *_gets("", "internal/ui/external-checks"),
    *_gets("", "internal/ui/times?index=1 internal/ui/overview"),
    _txn(NODE, "Node", "get", "<node_id>", Node={"Node": "<node>"}),
    _txn(NODE, "Node", "get", "<node_meta>", Node={"ID": "<node_id>"}),
    _txn(INSTANCE, "Service", "get", "<tag>", Node="<node>", Service={"ID": "<instance>"}),
    _txn(INSTANCE, "Check", "get", "<output>", Check=_CHECK),
    _txn(SERVICE_W, "Service", "set", Node="<node>", Service=_INSTANCE),
    AccessRow("PUT /v1/lease/register", SERVICE_W, {"Service": _INSTANCE}, allowed=400),
    AccessRow("PUT /v1/lease/renew?service=<service>", SERVICE_W, allowed=404),
    AccessRow("PUT /v1/lease/deregister?service=<service>", SERVICE_W),
    AccessRow("PUT /v1/config", SERVICE_W, canaries.DEFAULTS),
    AccessRow("DELETE /v1/config/service-defaults/<service>", SERVICE_W),
    AccessRow("PUT /v1/weights", SERVICE_W, {"Service": "<service>", "Weight": 3}),
    AccessRow("DELETE /v1/weights?service=<service>", SERVICE_W),
    AccessRow("PUT /v1/weights", NODE_W, {"Node": "<node>", "Weight": 3}),
    AccessRow("DELETE /v1/weights?node=<node>", NODE_W),
    AccessRow("PUT /v1/drains?force", SERVICE_W, {"Service": "<service>"}),
    AccessRow("DELETE /v1/drains?service=<service>", SERVICE_W),
    AccessRow("PUT /v1/drains?force", NODE_W, {"Node": "<node>"}),
    AccessRow("DELETE /v1/drains?node=<node>", NODE_W),
    AccessRow("PUT /v1/coordinate/update", NODE_W, canaries.COORDINATE),
    AccessRow("PUT /v1/catalog/register", NODE_W, {"Node": "<node>", "Address": "192.0.2.9"}),
    AccessRow("PUT /v1/catalog/register", SERVICE_W, {**canaries.ON_NODE, "Service": _INSTANCE}),
    AccessRow("PUT /v1/catalog/deregister", NODE_W, {"Node": "<node>"}, consumes=True),
]

_SESSIONS_QUERIES_EVENTS = [
    *_gets(
        SESSION, "session/list session/node/<node> session/info/<session>", shows="<session_name>"
    ),
    *_gets(SESSION, "stream?topic=sessions", shows="<session_name>"),
    *_gets(KEY, "stream?topic=locks", shows="<key>"),
    *_gets("", "internal/ui/lock-waits?session=<session>"),
    AccessRow("PUT /v1/session/create", SESSION_W, canaries.SESSION),
    *_rows(SESSION_W, "PUT /v1/session/renew/<session>", "PUT /v1/session/destroy/<session>"),
    *_gets("query:<query>:read", "query", shows="<query_id>"),
    *_gets("query:<query>:read", "query/<query_id> query/<query>/explain"),
    *_gets(INSTANCE, "query/<query>/execute", shows="<instance>"),
    AccessRow("PUT /v1/query/<query_id>", "query:<query>:write", canaries.QUERY),
    AccessRow("DELETE /v1/query/<query_id>", "query:<query>:write"),
    AccessRow("POST /v1/query", "query:<query>:write", canaries.QUERY),
    *_gets("event:<event>:read", "event/list event/list?name=<event>", shows="<event>"),
    AccessRow("PUT /v1/event/fire/<event>", "event:<event>:write"),
]

_AGENT = [
    *_gets("agent:<agent>:read", "agent/self agent/metrics agent/monitor agent/plugins"),
    *_gets("agent:<agent>:read", "agent/watches"),
    *_rows("agent:<agent>:read", "GET /v1/agent/metrics/stream", "GET /metrics"),
    *_gets("node:<agent>:read", "agent/members agent/members?wan=1", shows="<agent>"),
    *_gets(LOCAL, "agent/services agent/checks", shows="<local_id>"),
    *_gets(LOCAL, "agent/service/<local_id>"),
    *_gets(
        LOCAL, "agent/health/service/id/<local_id> agent/health/service/name/<local>", allowed=503
    ),
    *_rows(
        LOCAL_W, *(f"PUT /v1/agent/check/{to}/<local_check>" for to in ("pass", "warn", "fail"))
    ),
    AccessRow("PUT /v1/agent/check/update/<local_check>", LOCAL_W, {"Status": "passing"}),
    AccessRow("PUT /v1/agent/check/deregister/<local_check>", LOCAL_W),
    AccessRow("PUT /v1/agent/service/maintenance/<local_id>?enable=true", LOCAL_W),
    *_rows(LOCAL_W, *(f"{how} /v1/agent/service/restart/<local_id>" for how in ("PUT", "DELETE"))),
    AccessRow("PUT /v1/agent/service/deregister/<local_id>", LOCAL_W),
    AccessRow("PUT /v1/agent/service/register", LOCAL_W, canaries.LOCAL),
    AccessRow("PUT /v1/agent/check/register", "node:<agent>:write", {"Name": "a", "TTL": "9h"}),
    AccessRow("PUT /v1/agent/maintenance?enable=true", "node:<agent>:write"),
    AccessRow("PUT /v1/agent/join/127.0.0.1:1", AGENT_W, allowed=500),
    AccessRow("PUT /v1/agent/token/replication", AGENT_W, {"Token": "<token>"}),
    AccessRow("PUT /v1/agent/reload", AGENT_W),
    AccessRow("PUT /v1/agent/take-over", AGENT_W, allowed=400),
    AccessRow("GET /v1/agent/consul-files", f"{AGENT_W} {OPERATOR_W}"),
    AccessRow("PUT /v1/agent/consul-files?version=x", f"{AGENT_W} {OPERATOR_W}", allowed=400),
    AccessRow("DELETE /v1/agent/consul-files", f"{AGENT_W} {OPERATOR_W}"),
]

_ACL = [
    *_gets("acl::read", "acl/tokens acl/token/<accessor> acl/rules/translate/<legacy_accessor>"),
    *_gets("acl::read", "acl/policies acl/policy/<policy_id> acl/policy/name/<policy>"),
    *_gets("acl::read", "acl/roles acl/role/<role_id> acl/role/name/<role>"),
    *_gets("acl::read", "acl/auth-methods acl/auth-method/<method>"),
    *_gets("acl::read", "acl/binding-rules acl/binding-rule/<rule>"),
    *_gets("acl::read", "acl/templated-policies acl/templated-policy/name/builtin%2Fdns"),
    *_gets("acl::read", "acl/token/<accessor>?expanded"),
    AccessRow("POST /v1/acl/templated-policy/preview/builtin%2Fdns", "acl::read", {}),
    *_gets("acl::read", "acl/suggest/<accessor>"),
    *_gets(ACL_W, "acl/list snapshot snapshot/consul?version=1.8"),
    AccessRow("POST /v1/acl/rules/translate", "acl::read", 'operator = "read"'),
    AccessRow("GET /v1/internal/acl/agent-tokens", "acl::read"),
    AccessRow("POST /v1/acl/explain", "acl::read", {"AccessorID": "<accessor>", "Requests": []}),
    *_rows(ACL_W, "PUT /v1/acl/token", "PUT /v1/acl/token/<accessor>", body={}),
    *_rows(ACL_W, "PUT /v1/acl/token/<accessor>/clone", "PUT /v1/acl/create", body={}),
    *_rows(ACL_W, "PUT /v1/acl/policy", "PUT /v1/acl/role", body={"Name": "<tag>"}),
    AccessRow("PUT /v1/acl/policy/<policy_id>", ACL_W, {"Name": "<policy>"}),
    AccessRow("PUT /v1/acl/role/<role_id>", ACL_W, {"Name": "<role>"}),
    AccessRow("PUT /v1/acl/auth-method", ACL_W, {**canaries.METHOD, "Name": "<tag>"}),
    AccessRow("PUT /v1/acl/auth-method/<method>", ACL_W, canaries.METHOD),
    *_rows(
        ACL_W, "PUT /v1/acl/binding-rule", "PUT /v1/acl/binding-rule/<rule>", body=canaries.RULE
    ),
    AccessRow("PUT /v1/acl/update", ACL_W, {"ID": "<legacy>", "Type": "client"}),
    *_rows(ACL_W, "PUT /v1/acl/clone/<legacy>", "PUT /v1/acl/destroy/<legacy>"),
    *_rows(ACL_W, "DELETE /v1/acl/token/<accessor>", "DELETE /v1/acl/policy/<policy_id>"),
    *_rows(ACL_W, "DELETE /v1/acl/role/<role_id>", "DELETE /v1/acl/binding-rule/<rule>"),
    AccessRow("DELETE /v1/acl/auth-method/<method>", ACL_W, consumes=True),
]

_PLUGINS = [
    *_gets(KEY, "history/<key>"),
    *_gets(KEY, "history/<key>?raw"),
    *_gets(KEY, "history/<prefix>?recurse", shows="<key>"),
    *_gets(KEY, "history/?recurse&limit=1000&from=<index>", shows="<key>"),
    AccessRow("PUT /v1/history-rollback/<key>?to=<index>&partial", KEY_W),  # the key is locked
    AccessRow("DELETE /v1/history/<key>", KEY_W),
]

_FOLDER = "key:config/<app>/:read"
_DEFAULTS = "key:config/<app>/default/:read"
_OWNER = "key:config/<app>/:write-tree"
_ROLLBACK = "key:config/<app>/rollback:write"
_APPROVE = "key:approvals/<app>:write"
_LISTER = f"{_FOLDER} | {_ROLLBACK} | {_APPROVE}"
_PROD = f"{_DEFAULTS} key:config/<app>/profile/prod/:read"
_PASSWORD = f"{_PROD} {canaries.SHOWN_BY['password']}"
_VIEW = "kv/_appconfig/<app>"
_APPLY = "PUT /v1/release/apply"
_CONFIGURATIONS = [
    *_gets(_DEFAULTS, "appconfig/<app> appconfig/<app>?masked&origins", shows="<setting>"),
    *_gets(_DEFAULTS, "appconfig/<app>?format=variables", shows="<override>"),
    *_gets(
        _DEFAULTS,
        f"appconfig/<app>?file=notes.txt {_VIEW}/default/-/files/notes.txt?raw",
        shows="<file>",
    ),
    *_gets(_DEFAULTS, f"{_VIEW}/default/-/keys/?recurse {_VIEW}/default/-/keys/?keys"),
    *_gets(_DEFAULTS, f"{_VIEW}%2Fdefault%2F-%2Fconfig.yaml?raw", shows="<setting>"),
    AccessRow("GET /spring-config/<app>/default", _DEFAULTS, shows="<setting>"),
    *_gets(_PROD, "appconfig/<app>?profile=prod&masked", shows="<setting>"),
    *_gets(
        _PASSWORD,
        f"appconfig/<app>?profile=prod {_VIEW}/prod/-/keys/password?raw",
        shows="<password>",
    ),
    *_rows(
        _PASSWORD,
        "GET /spring-config/<app>/prod",
        "GET /spring-config/<app>-prod.yml",
        shows="<password>",
    ),
    AccessRow(
        "PUT /v1/appconfig/<app>/running",
        f"{_DEFAULTS} {SERVICE_W}",
        canaries.REPORT,
    ),
]
_RELEASES = [
    *_gets(_FOLDER, "release/overrides/<app>", shows="<override>"),
    *_gets(_LISTER, "release/list", shows="<message>"),
    *_gets(_FOLDER, "release/info/<release>", shows="<file>"),
    *_gets(_FOLDER, "release/diff/<release>", shows="<setting>"),
    *_gets(_FOLDER, "release/info/<release>?app=<app>"),
    *_gets(_FOLDER, "timeline?kind=release&limit=1000", shows="<message>"),
    *_gets(_DEFAULTS, "release/status/<app>"),
    *_gets(_DEFAULTS, "release/files/<app>"),
    *_gets(
        f"{_FOLDER} {INSTANCE} | {_ROLLBACK} {INSTANCE} | {_APPROVE} {INSTANCE}",
        "release/rollout/<app>?release=<trial>",
        shows="<instance>",
    ),
    *_gets(_LISTER, "release/state/<release>", shows="<message>"),
    # It has ended.
    *(
        AccessRow(f"PUT /v1/release/{path}", needs, refused=refused, allowed=409)
        for path, needs, refused in (
            ("promote/<app>", _OWNER, (403,)),
            ("pause/<app>", _ROLLBACK, (403,)),
            ("resume/<app>", _ROLLBACK, (403,)),
            ("approve/<trial>?app=<app>", _LISTER, (404,)),
        )
    ),
    *_gets(_LISTER, "release/applications release/applications?app=<app>", shows="<message>"),
    *_gets(_FOLDER, "release/commits?commit=c0ffee", shows="<app>"),
    *_gets(_FOLDER, "release/repositories", shows="<message>"),
    AccessRow("PUT /v1/release/purge/<trial>", _OWNER, refused=(403, 404)),
    AccessRow("PUT /v1/release/plan", _FOLDER, canaries.RELEASE),
    *(
        AccessRow("PUT /v1/release/plan", _FOLDER, body, "<setting>")
        for body in (
            {"Files": {"<app>/default.yaml": "a: 1"}, "Repository": "<app>"},
            {"Files": {"<app>/default.yaml": "a: 1"}, "TakeOver": True},
            {
                "Digests": {"<app>/prod.yaml": "<digest>"},
                "Files": {"<app>/default.yaml": ""},
                "Repository": "<app>",
            },
            {"Remove": "<app>", "Force": True},
        )
    ),
    AccessRow("PUT /v1/release/init", "", {"Files": canaries.FILES}, allowed=403),  # no rule at all
    AccessRow(_APPLY, _ROLLBACK, canaries.ROLLBACK),
    *(
        AccessRow(_APPLY, _OWNER, body)
        for body in (
            {**canaries.RELEASE, "Files": {"<app>/default.yaml": "a: 2"}},
            {**canaries.RELEASE, "Only": ["<app>"]},
            {"Set": [canaries.OVERRIDE], "Now": True},
            {"Set": [canaries.PASSWORD], "Now": True, "Force": True},
        )
    ),
    AccessRow(_APPLY, _OWNER, {"Remove": "<app>", "Force": True}, consumes=True),
]

_KEYRING = "/v1/operator/keyring"
_OPERATOR = [
    *_gets("operator::read", "agent/host operator/raft/configuration operator/log operator/freeze"),
    *_gets("operator::read", "operator/autopilot/configuration operator/autopilot/health"),
    *_gets("operator::read", "operator/autopilot/state operator/usage internal/ui/cluster"),
    *_gets("agent:<agent>:read operator::read", "internal/ui/cluster-history"),
    AccessRow("GET /v1/operator/compare", "operator::read"),
    AccessRow("PUT /v1/operator/compare", OPERATOR_W),
    AccessRow("GET /v1/operator/secrets-keys", "operator::read"),
    AccessRow("PUT /v1/operator/finish-upgrade", "operator::write"),
    AccessRow("GET /v1/operator/ok-to-stop?node=<node>", "operator::read", allowed=404),
    *_rows("operator::read", "GET /debug/pprof/cmdline", "POST /debug/pprof/cmdline"),
    AccessRow("PUT /v1/operator/reencrypt", "acl::write"),
    AccessRow(f"GET {_KEYRING}/fingerprints", "acl::write"),
    AccessRow(f"GET {_KEYRING}", "keyring::read"),
    AccessRow(f"PUT {_KEYRING}", "keyring::write", {"Key": "<gossip_key>"}),
    AccessRow(f"POST {_KEYRING}", "keyring::write", {"Key": "<other_key>"}),
    AccessRow(f"DELETE {_KEYRING}", "keyring::write", {"Key": "<other_key>"}),
    AccessRow("PUT /v1/operator/autopilot/configuration?cas=1", OPERATOR_W, {}),
    # These requests pass the authorizer and then fail, so that the cluster stays as it is.
    AccessRow("PUT /v1/operator/freeze?stage=none&cas=1", OPERATOR_W, allowed=409),
    AccessRow("DELETE /v1/operator/raft/peer?id=<node_id>", OPERATOR_W, allowed=500),
    AccessRow("POST /v1/operator/raft/transfer-leader?id=<node_id>", OPERATOR_W, allowed=500),
    AccessRow("PUT /v1/operator/migrate?to=raft", OPERATOR_W),
    AccessRow("PUT /v1/agent/force-leave/<node>", OPERATOR_W, allowed=500),
    AccessRow("PUT /v1/snapshot", ACL_W, "not a snapshot", allowed=500),
    AccessRow("PUT /v1/agent/leave", AGENT_W),
]

#: In this order each request finds its objects. The last one stops the agent.
ROWS = [
    *_OPEN,
    *_KEYS,
    *_CONFIGURATIONS,
    *_RELEASES,
    *_CATALOG,
    *_SESSIONS_QUERIES_EVENTS,
    *_AGENT,
    *_ACL,
    *_PLUGINS,
    *_OPERATOR,
]

_EITHER = f"{SERVICE_W} | {NODE_W}"
_OWN_NODE = {"Node": "own-node", "ID": "<node_id>", "Address": "192.0.2.7"}
_OWN_SERVICE = {"ID": "<instance>", "Service": "own-service"}
_OWN_CHECK = {**_CHECK, "Name": "a", "ServiceID": "own-service", "ServiceName": "own-service"}
_WITH_CHECK = {**canaries.ON_NODE, "Service": {"Service": "own-service"}, "Check": _OWN_CHECK}

#: Requests that use permissions on names with the prefix `own-` to reach other objects by their
#: ids.
TRICKS = [
    AccessRow("PUT /v1/catalog/register", NODE_W, _OWN_NODE),
    AccessRow("PUT /v1/catalog/register", SERVICE_W, {**canaries.ON_NODE, "Service": _OWN_SERVICE}),
    AccessRow("PUT /v1/catalog/register", _EITHER, _WITH_CHECK),
    AccessRow("PUT /v1/catalog/deregister", _EITHER, _CHECK),
    AccessRow("PUT /v1/catalog/deregister", _EITHER, {"Node": "<node>", "ServiceID": "<instance>"}),
    _txn(NODE_W, "Node", "set", Node=_OWN_NODE),
    _txn(NODE_W, "Node", "delete", Node={"Node": "<node>"}),
    _txn(SERVICE_W, "Service", "set", Node="<node>", Service=_OWN_SERVICE),
    _txn(_EITHER, "Service", "delete", Node="<node>", Service=_OWN_SERVICE),
    _txn(_EITHER, "Check", "set", Check=_OWN_CHECK),
    _txn(_EITHER, "Check", "delete", Check=_OWN_CHECK),
    _txn(KEY, "KV", "check-not-exists", Key="<key>"),
    _txn(KEY, "KV", "check-index", Key="<key>", Index=1),
    AccessRow("PUT /v1/agent/service/register", LOCAL_W, {"Name": "own-a", "ID": "<local_id>"}),
    AccessRow(
        "PUT /v1/agent/service/register", LOCAL_W, {**canaries.LOCAL, "Name": "own-a", "ID": ""}
    ),
    AccessRow("PUT /v1/agent/check/register", LOCAL_W, {"Name": "<local_check>", "TTL": "9h"}),
    AccessRow(
        "PUT /v1/query/<query_id>",
        "query:<query>:write",
        {"Name": "own-a", "Service": {"Service": "a"}},
    ),
]
_OWN_WRITE = {"KV": {"Verb": "delete", "Key": "own-key"}}

#: Further reads: inside transactions that write, and with names in upper case.
READ_TRICKS = [
    *(
        row._replace(body=[_OWN_WRITE, *row.body])
        for row in ROWS
        if "/txn" in row.line and row.shows
    ),
    *_gets(NODE, "catalog/node/<node_id> catalog/node/<NODE> health/node/<NODE>", shows="<node>"),
    *_gets(INSTANCE, "catalog/service/<SERVICE> health/service/<SERVICE>", shows="<instance>"),
    *_gets(INSTANCE, "health/services?service=<SERVICE> health/services?tag=<tag>", shows="<node>"),
    *_gets(
        NODE, "catalog/nodes?near=<node> catalog/services?node-meta=m:<node_meta>", shows="<node>"
    ),
    *_gets(NODE, "catalog/services?filter=Node==%22<node>%22", shows="<node>"),
    *_gets(SERVICE, "internal/ui/nodes?filter=Services.Service==%22<service>%22", shows="<node>"),
    *_gets(SERVICE, "health/checks/<SERVICE>", shows="<node>"),
    *_gets(NODE, "session/node/<NODE> coordinate/node/<NODE>", shows="<node>"),
    *_gets("", "acl/token/self"),
]
