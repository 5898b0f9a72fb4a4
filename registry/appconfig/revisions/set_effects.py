"""Types the values of a `set`, and judges the configurations that result. Runs in the sandbox."""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from registry.appconfig.revisions.comparison import (
    Merger,
    RevisionPair,
    configurations,
    readers_with,
)
from registry.appconfig.revisions.revision import Assignment, Override, Profiles, Revision, label_of
from registry.errors import InvalidInput
from registry.values.text.quote import first_few

if TYPE_CHECKING:
    from registry.appconfig.documents.configuration import Configuration

_NAMED_MAX: Final = 3

_KEEP_OWN: Final = "If that is what you want, add -keep-own"


def typed(pair: RevisionPair, assignments: list[Assignment]) -> list[str]:
    """Convert each assignment's text to JSON, by default keeping the setting's present type."""
    from registry.appconfig.documents.typed_values import typed_value, validate_new_name

    merger = Merger(pair)
    merged = cache(lambda profiles: merger.result(pair.new, profiles).configuration)

    def json_of(each: Assignment) -> str:
        if (text := each.value) is None:
            return '""'
        # An override for all profiles may name a setting that only one profile has.
        own = (each.profile,) if each.profile else ()
        candidates = map(merged, (own, *configurations(pair.new)))
        known = next((it for it in candidates if _has(it, each.name)), None)
        if known is None:
            validate_new_name(each.name)
        if each.type == "json":
            return _valid_json(each.name, text)
        if each.type == "text" or each.is_secret:
            return msgspec.json.encode(text).decode()
        return typed_value(text, each.name, known or merged(own))

    return list(map(json_of, assignments))


def _has(configuration: Configuration, name: str) -> bool:
    from registry.appconfig.documents.layers import ABSENT

    with suppress(InvalidInput):
        return configuration.layers.find(name) is not ABSENT
    return False


def _valid_json(name: str, text: str) -> str:
    try:
        msgspec.json.decode(text)
    except msgspec.DecodeError:
        raise InvalidInput(f"the value of {name} is not JSON: text needs double quotes") from None
    return text.strip()


def checked(
    pair: RevisionPair, assignments: list[Assignment], checks_types: bool, checks_reach: bool
) -> Revision:
    """Return the revision to release, or raise `InvalidInput`. The steps share their merges."""
    merger = Merger(pair)
    if checks_types:
        _validate_types(merger, pair, assignments)
    if checks_reach:
        _validate_reach(merger, pair, assignments)
    return _without_repetitions(merger, pair, assignments)


def _without_repetitions(
    merger: Merger, pair: RevisionPair, assignments: list[Assignment]
) -> Revision:
    """Return the new revision, or one that keeps the old overrides which the command repeats.

    An override that is set again goes on top of the others, which can change the result.
    """
    old = {(it.target, it.value, it.secret) for it in pair.old.overrides}
    made = _made(pair.new, assignments)
    repeated = {it.target for it in made if (it.target, it.value, it.secret) in old}
    present = set(pair.new.overrides)
    kept = [it for it in pair.old.overrides if it in present or it.target in repeated]
    targets = {each.target for each in kept}
    added = (each for each in pair.new.overrides if each.target not in targets)
    shorter = replace(pair.new, overrides=(*kept, *added))
    readers = _readers(pair, [each for each in made if each.target in repeated])
    is_same = all(
        merger.result(shorter, each).values() == merger.result(pair.new, each).values()
        for each in readers
    )
    return shorter if is_same else pair.new


def _validate_types(merger: Merger, pair: RevisionPair, assignments: list[Assignment]) -> None:
    """Raise `InvalidInput` if an assignment without a type deletes or retypes a setting."""
    from registry.appconfig.documents import typed_values

    for is_secret in (False, True):
        untyped = [it for it in assignments if not it.type and it.is_secret == is_secret]
        targets = {each.target for each in _made(pair.new, untyped)}
        stays = [each for each in pair.new.overrides if each.target not in targets]
        former = [each for each in pair.old.overrides if each.target in targets]
        before = replace(pair.new, overrides=(*stays, *former))
        for profiles in _readers(pair, _made(pair.new, untyped)):
            old, new = (merger.result(each, profiles) for each in (before, pair.new))
            if not new.error:
                typed_values.validate_types(
                    old.configuration, new.configuration, keeps_scalars=not is_secret
                )


def _validate_reach(merger: Merger, pair: RevisionPair, assignments: list[Assignment]) -> None:
    """Raise `InvalidInput` if a profile that the assignments name would keep another value.

    The case must have the text of the files, besides their documents.
    """
    from registry.appconfig.documents.configuration import merge

    made = _made(pair.new, assignments)
    targets = {each.target for each in made}
    others = replace(
        pair.new, overrides=tuple(it for it in pair.new.overrides if it.target not in targets)
    )
    for profiles in _readers(pair, made):
        if (result := merger.result(pair.new, profiles)).error:
            continue  # the comparison of the release reports it
        own = [it for it in pair.new.select(profiles) if isinstance(it, Override) and it in made]
        on_top = merger.sources(others, profiles) + merger.sources(
            Revision(replace(pair.new.content, layers=()), tuple(own)), profiles
        )
        if on_top != merger.sources(pair.new, profiles):
            served = result.configuration.settings()
            for name, meant in merge(on_top).settings().items():
                if (kept := served.get(name)) is None or kept.identity != meant.identity:
                    raise InvalidInput(_hidden_text(pair, profiles, name, own))
        if stale := sorted(_stale_names(merger, pair, profiles, own, result.configuration)):
            raise InvalidInput(
                f"{first_few(stale, _NAMED_MAX)} of {pair.app} ({label_of(*profiles)}) would keep "
                f"the old value, because its file builds it from a setting that you change: set it "
                f"in the same command. {_KEEP_OWN}"
            )


def _made(revision: Revision, assignments: Iterable[Assignment]) -> list[Override]:
    targets = {(each.profile, each.name) for each in assignments if each.value is not None}
    return [each for each in revision.overrides if each.target in targets]


def _readers(pair: RevisionPair, overrides: list[Override]) -> list[Profiles]:
    by_profile = {each.profile: each for each in overrides}.values()
    found = (it for each in by_profile for it in readers_with(pair.new, each, pair.reported))
    return list(dict.fromkeys(found))


def _hidden_text(pair: RevisionPair, profiles: Profiles, name: str, own: list[Override]) -> str:
    positions = pair.new.content.positions(profiles)
    lowest = min(positions[each.profile] for each in own)
    higher = [it for it in pair.new.overrides if positions.get(it.profile, 0) > lowest]
    cause = next((it for it in reversed(higher) if it.name == name), higher[-1] if higher else None)
    text = f"{pair.app} ({label_of(*profiles)}) would keep another value of {name}"
    if cause is None:
        return f"{text}. {_KEEP_OWN}"
    kind = "secret" if cause.secret else "override"
    return (
        f"{text}, because the profile {cause.profile} has its own {kind}. Change that with "
        f"-profile={cause.profile}, or drop it with `registry release unset`. To leave it as it "
        "is, add -keep-own"
    )


def _stale_names(
    merger: Merger,
    pair: RevisionPair,
    profiles: Profiles,
    own: list[Override],
    served: Configuration,
) -> Iterator[str]:
    """Yield the served settings that an env file has built from a setting of `own`."""
    from registry.appconfig.documents.json_format import read_json
    from registry.appconfig.documents.parser import Document, built_from
    from registry.appconfig.documents.values import text_of

    content = pair.new.content
    values = {it.name: text_of(read_json(pair.secrets.get(it.secret, it.value))) for it in own}
    for layer in content.select(profiles):
        if Document.decode(merger.read(layer.digest)).format == "env":
            settings = served.settings()
            for name in built_from(merger.read(content.digests[layer.path]), values):
                if name in settings and settings[name].origin == layer.path:
                    yield name
