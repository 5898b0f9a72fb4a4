"""Which missing values a release may leave, and how plans and failed reads name them.

Each cluster has only its own secrets, and a value that every profile sets needs no default. So a
release may lack a value that a schema marks `writeOnly`, or one that is missing only without a
profile. A read with such a gap fails, so no gap may open for the profiles of a running instance.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from registry.appconfig.revisions.revision import Profiles, label_of
from registry.values.text.quote import first_few

if TYPE_CHECKING:
    from registry.appconfig.documents.schema_gaps import Gap
    from registry.appconfig.documents.schema_violations import Mismatch

_NAMED_MAX: Final = 10
_NAME_CHARACTERS_MAX: Final = 200
_SET_SECRET: Final = "`registry release set -secret`"


def gaps_in(mismatches: Iterable[Mismatch]) -> list[Gap]:
    return list(dict.fromkeys(gap for mismatch in mismatches for gap in mismatch.gaps))


def is_within(name: str, parent: str) -> bool:
    """Whether `name` is `parent`, or the name of a value inside it."""
    return name == parent or name.startswith((f"{parent}.", f"{parent}["))


def missing_text(mismatch: Mismatch) -> str:
    """Return the error for missing values that a release may not leave."""
    if plain := [gap for gap in mismatch.gaps if not gap.is_secret]:
        advice = 'or mark it "writeOnly": true in the schema if it is a secret'
        return f"{mismatch.text} (add {_names(plain)}, {advice})"
    return f"{mismatch.text} (set {_names(mismatch.gaps)} with {_SET_SECRET})"


def running_text(gaps: Sequence[Gap]) -> str:
    """Return the error for gaps that would open for a running instance."""
    advice = f"set it first with {_SET_SECRET}" if are_secrets(gaps) else "give it a value"
    return (
        f"a running instance would lack {_names(gaps)}, which the schema requires: "
        f"{advice}, or stop the instance"
    )


def plan_lines(gaps: Mapping[Profiles, Sequence[Gap]]) -> Iterator[str]:
    """Describe the gaps that a release leaves. Profiles with the same gaps share a line."""
    labels: dict[tuple[Gap, ...], list[str]] = {}
    for profiles, own in gaps.items():
        if own:
            labels.setdefault(tuple(own), []).append(label_of(*profiles))
    for own, names in labels.items():
        subject = f"profile{'s' * (len(names) > 1)} {first_few(names, _NAMED_MAX)}"
        noun = f"the secret{'s' * (len(own) > 1)} " if are_secrets(own) else ""
        yield f"reads of the {subject} fail until you set {noun}{_names(own)}"


def read_text(gaps: Sequence[Gap]) -> str:
    """Return the error of a read that has gaps."""
    advice = "select a profile that sets it"
    if are_secrets(gaps):
        advice = f"set it with {_SET_SECRET}, or on a laptop in a profile that git ignores"
    return f"the configuration lacks {_names(gaps)}, which its schema requires: {advice}"


def are_secrets(gaps: Sequence[Gap]) -> bool:
    return bool(gaps) and all(gap.is_secret for gap in gaps)


def _names(gaps: Sequence[Gap]) -> str:
    names = (gap.name[:_NAME_CHARACTERS_MAX] for gap in gaps)
    return first_few([name if name.isprintable() else ascii(name) for name in names], _NAMED_MAX)
