"""The query for all keys of a configuration, at one index. The agent merges them."""

from __future__ import annotations

import hashlib
import zlib

import msgspec

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.features.appconfig.canaries.judging import Canary
from registry.features.appconfig.canaries.serving import is_chosen, with_changes
from registry.features.appconfig.canaries.storage import canary_of
from registry.features.appconfig.layers.layout import (
    PROFILES_MAX,
    Layer,
    Selection,
    as_key,
    as_text,
    folder_of,
)
from registry.features.appconfig.layers.references import mentioned_keys
from registry.features.appconfig.releases.storage import served_release, served_topics
from registry.state.acl.declarations import any_token, unfiltered
from registry.state.base import Kept, Query
from registry.state.catalog.records import fold
from registry.state.kv import (
    KvEntry,
    KvGet,
    SecretValue,
    list_entries,
    prefix_index,
    table_index,
)
from registry.state.topics import Topic, kv_prefix_topic, kv_topic
from registry.storage.store import Reader


class LayerKey(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A key of a layer, or one that a layer mentions. A secret has no value here."""

    key: bytes
    value: bytes
    flags: int
    #: The modify index of a secret, else 0.
    secret_index: int

    @classmethod
    def of(cls, key: bytes, entry: KvEntry) -> LayerKey:
        if isinstance(entry.value, SecretValue):
            return cls(key, b"", entry.flags, entry.modify_index)
        return cls(key, entry.value, entry.flags, 0)


class Layers(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The keys of a configuration, or only `denied_layer`."""

    #: The prefix of a layer that the token may not read completely.
    denied_layer: bytes = b""
    keys: tuple[LayerKey, ...] = ()
    #: The keys that values may refer to, and those of them that the token may not read.
    mentioned: tuple[bytes, ...] = ()
    denied_keys: tuple[bytes, ...] = ()
    #: Equal for equal `keys` and `denied_keys`.
    digest: bytes = b""
    #: The `instance_hash` of each instance that has a layer, and the `place_hash` of each that gets
    #: a canary. They may get another result than the query without an instance.
    instances: tuple[int, ...] = ()
    #: The number of the release that this is; 0 = none.
    release: int = 0
    #: Whether that release is a canary.
    is_canary: bool = False
    #: No later index has changed that number.
    release_index: int = 0


def instance_hash(instance: bytes) -> int:
    """It does not show the ids to a token that may not read them. A collision only costs a read."""
    return zlib.crc32(instance)


def place_hash(node: str, instance: str) -> int:
    """Like `instance_hash`, for the instance on one node. Other nodes may have the same id."""
    return instance_hash(as_key(fold(f"{node}\0{instance}")))


class ReadLayers(Query, tag="appconfig-layers", frozen=True, kw_only=True):
    """The layers of a selection, and the keys that they refer to.

    Most instances have no layer. They all share the query without `instance`, which tells the
    others that they need their own (`Layers.instances`).
    """

    app: bytes
    profiles: tuple[bytes, ...] = ()
    instance: bytes = b""
    node: str = ""  # of the instance

    kept = Kept(outlasts_servers=True)
    authorize = any_token
    visible = unfiltered

    @classmethod
    def of(cls, selection: Selection, node: str = "") -> ReadLayers:
        app, profiles, instance = selection
        names = tuple(map(as_key, profiles))
        return cls(app=as_key(app), profiles=names, instance=as_key(instance), node=node)

    @property
    def selection(self) -> Selection:
        profiles = tuple(map(as_text, self.profiles[:PROFILES_MAX]))
        return Selection(as_text(self.app), profiles, as_text(self.instance))

    def listed_prefixes(self) -> list[bytes]:
        return [layer.prefix for layer in self.selection.layers]

    def run(self, reader: Reader) -> tuple[int, Layers]:
        return self.run_as(ALL_PERMISSIONS, reader)

    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, Layers]:
        reader, canary = self._as_instance(reader)
        index, keys = 0, []
        for layer in self.selection.layers:
            if (found := self._readable(layer, permissions, reader)) is None:
                return table_index(reader), Layers(denied_layer=layer.prefix)
            index = max(index, found[0])
            keys += found[1]
        mentioned, denied = mentioned_keys(each.value for each in keys), []
        for key in mentioned:
            if not permissions.allows("key", key, "read"):
                denied.append(key)
                continue
            key_index, entry = KvGet(key=key).run(reader)
            index = max(index, key_index)
            if entry is not None:
                keys.append(LayerKey.of(key, entry))
        instances_index, instances = self._instances(reader)
        release = served_release(reader, as_text(self.app))
        layers = Layers(
            keys=tuple(keys),
            mentioned=tuple(mentioned),
            denied_keys=tuple(denied),
            digest=hashlib.sha256(msgspec.msgpack.encode((keys, denied))).digest(),
            instances=instances,
            release=canary.number if canary else release.number,
            is_canary=canary is not None,
            # The start of a canary is no news for the other instances.
            release_index=release.modify_index if canary or not release.canary else 0,
        )
        return max(index, instances_index, release.modify_index), layers

    def _as_instance(self, reader: Reader) -> tuple[Reader, Canary | None]:
        """The state as the instance sees it, and the canary that it gets."""
        app = as_text(self.app)
        canary = canary_of(reader, app) if self.node else None
        if canary is None or not is_chosen(canary, app, self.node, as_text(self.instance)):
            return reader, None
        return with_changes(reader, canary), canary

    def _readable(
        self, layer: Layer, permissions: Permissions, reader: Reader
    ) -> tuple[int, list[LayerKey]] | None:
        """The index and the keys of a layer, or None if the token may not read them all.

        For the application's own layers, the answer must not tell whether they exist. A token needs
        no permission for the other layers while they are empty.
        """
        is_own = as_key(layer.owner) == self.app and not layer.instance
        if is_own and permissions.hides_all("key", layer.prefix):
            return None
        highest, keys, reads_all = 0, [], permissions.allows_all("key", "read")
        for key, entry in list_entries(reader, layer.prefix):
            if not (reads_all or permissions.allows("key", key, "read")):
                return None
            highest = max(highest, entry.modify_index)
            keys.append(LayerKey.of(key, entry))
        return prefix_index(reader, layer.prefix, highest), keys

    @property
    def _instances_prefix(self) -> bytes:
        return folder_of(as_text(self.app)) + b"instance/"

    def _instances(self, reader: Reader) -> tuple[int, tuple[int, ...]]:
        if self.instance:
            return 0, ()
        prefix, highest, hashes = self._instances_prefix, 0, set()
        for key, entry in list_entries(reader, prefix):
            highest = max(highest, entry.modify_index)
            hashes.add(instance_hash(key[len(prefix) :].partition(b"/")[0]))
        if canary := canary_of(reader, app := as_text(self.app)):
            chosen = (each for each in canary.chosen if each.application == app)
            hashes.update(place_hash(each.node, each.instance) for each in chosen)
        return prefix_index(reader, prefix, highest), tuple(sorted(hashes))

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        layers = self.listed_prefixes()
        prefixes = layers if self.instance else [*layers, self._instances_prefix]
        return (*map(kv_prefix_topic, prefixes), *served_topics(as_text(self.app)))

    def further_topics(self, value: Layers) -> tuple[Topic, ...]:
        return tuple(map(kv_topic, value.mentioned))
