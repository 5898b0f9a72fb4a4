"""The rules that keep a caller from seeing or reaching more than it is allowed to."""

from mutations.rule import Rule, Seed
from registry.agent.acl.resolver import TokenResolver
from registry.agent.outbound.dialer import Dialer
from registry.agent.result_cache import ResultCache
from registry.agent.views.restart_age import RestartAge
from registry.http.cache.responses import ResponseCache
from registry.server.acl.revalidation import Revalidation
from registry.server.views.subscriptions import _Subscription
from registry.state.catalog.credentials import may_be_esm
from registry.state.recent_queries import _readable

_RAFT = "--servers 3 --engine raft --faults"

PERMISSION_RULES = {
    "lost-revocation": Rule(
        "a token works again at a server that has lost its revocation in a power failure",
        [(RestartAge._may_lack_revocation, "PERMISSIONS_TOPIC in topics", "False")],
        "agent/views/test_restart_age.py::test_a_state_that_may_lack_a_revocation_does_not_answer",
    ),
    "slow-is-not-down": Rule(
        "a slow server brings the down policy `allow` into force",
        [(TokenResolver._while_slow, "cached.down_until", "math.inf")],
        "agent/acl/test_resolver.py::test_a_delay_alone_adds_no_permission",
    ),
    "stored-token-revoked": Rule(
        "an outage brings back a stored token that a server has denied",
        [(TokenResolver._keep, " or self._stored_grant(token)", "")],
        "agent/acl/test_resolver.py::test_a_stored_grant_holds_until_a_server_denies_it",
    ),
    "unused-token-revoked": Rule(
        "an agent keeps a grant that the servers call outdated",
        [(Revalidation._check, "latest.get(each) == held[each]", "False")],
        "server/acl/test_revalidation.py::test_only_outdated_grants_are_dropped",
    ),
    "hidden-removal": Rule(
        "a stream names a hidden service when that ends",
        [(_readable, "_may_read_name(permissions, resource, each)", "True")],
        "state/test_recent.py::test_a_removal_resets_nothing_and_is_shown_by_its_spelling",
    ),
    "probe-networks": Rule(
        "a probe reaches an address that the operator has not listed",
        [(Dialer.resolve, "self.networks.among(addresses)", "addresses")],
        "features/external_checks/test_probers.py::test_no_probe_leaves_the_listed_networks",
    ),
    "esm-credentials": Rule(
        "a token that cannot be that of consul-esm reads credentials",
        [(may_be_esm, "may_register and ", "")],
        "features/external_checks/test_probers.py"
        "::test_only_a_token_for_consul_esm_reads_credentials",
    ),
    "view-permissions": Rule(
        "a view keeps the permissions that its token had at first",
        [
            (
                _Subscription._result_for_token,
                " or resolved is not view.resolved or own is not view.own",
                "",
            )
        ],
        Seed(0, f"--seconds 30 {_RAFT} guarded_start transfer"),
    ),
    "shared-encoding": Rule(
        "a watcher gets the rows of another token",
        [(ResponseCache.respond_from_view, "view.digest or id(result.value)", "None")],
        "http/test_views.py::test_tokens_share_an_encoding_only_if_they_see_the_same_rows",
    ),
    "kept-fetched": Rule(
        "a token gets the result of a prepared query after it has lost a permission",
        [(ResultCache._find, "entry.permissions is permissions", "True")],
        "agent/test_result_cache.py::test_other_permissions_never_get_the_result",
    ),
}
