"""Releases as the log has them, for tests of the state. They need no leader and no sandbox."""

import json
import zlib
from collections.abc import Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from registry.api_objects.rollouts import State
from registry.appconfig import uploads
from registry.appconfig.directory import parse
from registry.appconfig.documents.configuration import merge
from registry.appconfig.documents.sources import Style
from registry.appconfig.documents.writer import write
from registry.appconfig.files.rollout_strategy import DEFAULT_STRATEGY, RolloutStrategy
from registry.appconfig.revisions.revision import Override, Revision, unpacked
from registry.features.appconfig.rollout.records import Rollout
from registry.features.appconfig.serve.report_command import Notice, StoreReports
from registry.features.appconfig.serve.sources_query import Served
from registry.features.appconfig.store.apply_release import ApplyRelease, Prepared
from registry.features.appconfig.tables.objects import Stored, encode_object
from registry.features.appconfig.tables.repositories import Repository


def release_of(
    defaults: Mapping[str, Mapping[str, Any] | None],
    *,
    overrides: Sequence[Override] = (),
    expected: Mapping[str, int] | None = None,
    strategy: RolloutStrategy | None = None,
    state: State | None = None,
    repository: str = "",
    **fields: Any,
) -> ApplyRelease:
    """Each application gets its values as `default.json`, and the overrides. None removes it.

    With `strategy`, the release is rolled out. A new `repository` claims the applications.
    """
    objects = {each.secret: Stored(b"sealed", b"config/") for each in overrides if each.secret}
    rollouts = []
    first = State.RUNNING if strategy else State.APPLIED
    for app, values in sorted(defaults.items()):
        rollout = Rollout(app=app, is_removal=values is None)
        if values is not None:
            upload = uploads.Upload({f"{app}/default.json": json.dumps(values).encode()}, {})
            parsed = parse(uploads.pack(upload), {})
            revision, raw = encode_object(Revision(parsed.tree.content_of(app), tuple(overrides)))
            packed = parsed.objects | {revision: zlib.compress(raw)}
            objects |= {each: Stored(data) for each, data in packed.items()}
            rollout = replace(
                rollout, revision=revision, state=state or first, after_approval=first
            )
        rollouts.append(
            replace(rollout, strategy=strategy.over(DEFAULT_STRATEGY)) if strategy else rollout
        )
    prepared = Prepared(
        expected=dict(expected or {}),
        rollouts=tuple(rollouts),
        objects=objects,
        size_bytes=sum(len(each.packed) for each in objects.values()),
    )
    if repository:
        claims = dict.fromkeys(sorted(defaults), ("", repository))
        prepared = replace(
            prepared, repository=Repository(repository, tuple(claims)), claims=claims
        )
    return ApplyRelease(prepared=prepared, **fields)


def report_of(app: str, node: str, instance: str, **fields: Any) -> StoreReports:
    return StoreReports(app=app, notices=(Notice(instance, node=node, **fields),))


def values_of(served: Served) -> dict[str, Any]:
    """What an agent makes of the answer to `ReadSources`."""
    return dict(json.loads(write(merge(unpacked(served.sources)), Style())))
