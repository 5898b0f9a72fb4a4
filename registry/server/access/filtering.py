"""Decides whether an answer says that access control has filtered it.

It does if rows were removed. But that must not let a caller guess hidden names letter by letter.
So a query that selects by something hidden counts as filtered whether or not anything matches.
"""

from __future__ import annotations

from registry.acl.filtering import Filtered, FilteringRights, is_anonymous
from registry.acl.rights import Rights
from registry.state.access import has_right
from registry.state.base import DiscoveryQuery, Query
from registry.state.catalog.coordinates import ListCoordinates
from registry.state.catalog.health import AllHealth, NodeChecks, NodeHealth, ServiceChecks
from registry.state.catalog.queries import CountUsage, ListNodes, ListServices, NodeServices
from registry.state.catalog.summaries import SumUpServices
from registry.state.key_listings import KvKeys, KvList
from registry.state.mesh.entries import ListConfigEntries
from registry.state.prepared import ListQueries
from registry.state.search import KvSearch
from registry.state.sessions import SessionInfo, SessionList, SessionsOfNode


def filtered(query: Query, rights: FilteringRights, token: str, *, is_empty: bool) -> Filtered:
    """`rights` are those with which the query has run."""
    if rights.observes:
        return Filtered.NO
    if is_anonymous(token):
        return Filtered.MAYBE if _may_hide(query, rights) else Filtered.NO
    is_filtered = (
        rights.has_hidden
        or (is_empty and _names_hidden(query, rights))
        or (isinstance(query, KvSearch) and rights.hides_some("key", query.prefix))
        or (getattr(query, "node_meta", None) and rights.hides_some("node"))
    )
    return Filtered.YES if is_filtered else Filtered.NO


def _names_hidden(query: Query, rights: Rights) -> bool:
    """Whether the query names something that the token may not read.

    Reads of a service's instances ask the rights about its name themselves.
    """
    match query:
        case KvList() | KvKeys():
            return rights.hides_all("key", query.prefix)
        case ServiceChecks():
            return not has_right(rights, "service", query.name, "read")
        case NodeServices() | NodeChecks() | NodeHealth() if query.node:
            return not has_right(rights, "node", query.node, "read")
        case SessionsOfNode():
            return not has_right(rights, "session", query.node, "read")
        case SessionInfo():
            return rights.hides_some("session")
    return False


def _may_hide(query: Query, rights: Rights) -> bool:
    """Whether the rules could remove rows from the answer, whatever the state holds."""
    match query:
        case KvList() | KvKeys() | KvSearch():
            return rights.hides_some("key", query.prefix)
        case ListNodes() | ListCoordinates():
            return rights.hides_some("node")
        case ListServices() if not query.node_meta:
            return rights.hides_some("service")
        case ListConfigEntries():
            return rights.hides_some("service")
        case ListQueries():
            return rights.hides_some("query")
        case SessionInfo() | SessionList() | SessionsOfNode():
            return rights.hides_some("session")
        case CountUsage(is_whole=True):
            return False
        case DiscoveryQuery() | AllHealth() | NodeHealth() | SumUpServices() | CountUsage():
            return rights.hides_some("node") or rights.hides_some("service")
    return False
