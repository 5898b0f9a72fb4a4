"""The repositories, and the names of applications that each of them claims.

    config-repositories  name  -> Repository
    config-claims        claim -> Holder

A claim is the name of an application, or a prefix of names that ends in `*`.
"""

from collections.abc import Container, Iterator
from typing import Final

import msgspec
from msgspec.structs import replace

from registry.appconfig.files.tree import Tree
from registry.features.appconfig.tables.objects import discard, get_tree
from registry.state.base import Transaction
from registry.state.tables import Table
from registry.state.topics import Topic, table_topic
from registry.storage.store import Reader

#: The longest prefix in a claim, which is also the longest name of an application.
_PREFIX_MAX: Final = 128

#: Touched when a claim is created, deleted, or moved to another repository.
CLAIMS_TOPIC: Final = table_topic("config-claims")


class Repository(msgspec.Struct, frozen=True):
    name: str
    #: The application names and prefixes that the repository's files claim. Another repository may
    #: have taken over some of them.
    claims: tuple[str, ...] = ()
    head: int = 0  # the number of the last release of the whole directory
    tree: str = ""  # the id of the `Tree` of the release `head`
    modify_index: int = 0  # also rises when one of its applications gets a `ServedRelease` row


class Head(msgspec.Struct, frozen=True):
    """A `Repository` without its claims, which a reader of one application need not decode."""

    name: str
    head: int = 0
    tree: str = ""


class Holder(msgspec.Struct, frozen=True):
    claim: str
    repository: str


REPOSITORIES: Final = Table("config-repositories", Repository)
CLAIMS: Final = Table("config-claims", Holder)

_decode_head = msgspec.msgpack.Decoder(Head).decode


def head_topic(repository: str) -> Topic:
    return ("config-head", repository)


def claims_for(app: str) -> Iterator[str]:
    """Yield the claims that match a name, most specific first: `ab`, `ab*`, `a*`, `*`."""
    yield app
    for length in range(min(len(app), _PREFIX_MAX), -1, -1):
        yield f"{app[:length]}*"


def best_claim(claims: Container[str], app: str) -> str:
    """The most specific of these claims that covers the name; "" if none does."""
    return next((each for each in claims_for(app) if each in claims), "")


def holder_of(reader: Reader, claim: str) -> str:
    """The repository that holds exactly this claim, or ""."""
    found = CLAIMS.get(reader, claim)
    return found.repository if found else ""


def claimant_of(reader: Reader, app: str) -> str:
    """The repository with the most specific claim on a name, or ""."""
    return next(filter(None, (holder_of(reader, each) for each in claims_for(app))), "")


def get_repository(reader: Reader, name: str) -> Repository:
    """The stored repository, or an empty one."""
    return REPOSITORIES.get(reader, name) or Repository(name)


def get_head(reader: Reader, name: str) -> Head:
    raw = reader.get(REPOSITORIES.key(name))
    return Head(name) if raw is None else _decode_head(raw)


def owned_claims(reader: Reader, repository: Repository) -> list[str]:
    return [each for each in repository.claims if holder_of(reader, each) == repository.name]


def head_of(reader: Reader, repository: str) -> Tree:
    return get_tree(reader, get_head(reader, repository).tree)


def put_repository(tx: Transaction, new: Repository) -> None:
    """Store a repository, or delete it if it has no claims. First call `retain` for its tree."""
    old = get_repository(tx, new.name)
    discard(tx, old.tree)
    if new.claims:
        REPOSITORIES.put(tx, replace(new, modify_index=tx.index), new.name)
    else:
        REPOSITORIES.delete(tx, new.name)
    if new.head != old.head:
        tx.touch(head_topic(new.name))


def put_claim(tx: Transaction, claim: str, repository: str) -> None:
    """Give a claim to a repository, or delete the claim if `repository` is ""."""
    if repository:
        CLAIMS.put(tx, Holder(claim, repository), claim)
    else:
        CLAIMS.delete(tx, claim)
    tx.touch(CLAIMS_TOPIC)
