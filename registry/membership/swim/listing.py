"""Caches the encoded form of each node, to make push/pull cheap in a large pool.

A node is encoded when it changes, not when it is sent. Other agents encode a node to the same
bytes, so a received node that is already known needs neither decoding nor merging.
"""

from collections import Counter
from collections.abc import Iterable

from registry.membership.swim.wire import NodeState, SwimNode, Versions, encode_node


class Listing:
    def __init__(self) -> None:
        self._nodes: dict[str, SwimNode] = {}
        #: Name -> encoded node, in order of first appearance. This node comes first.
        self.encoded: dict[str, bytes] = {}
        #: Encoded node -> node. Any thread may call `get`, because an entry never becomes wrong.
        self.decoded: dict[bytes, SwimNode] = {}
        #: How many nodes have each combination of state and protocol versions.
        self.spoken = Counter[tuple[NodeState, Versions]]()
        self.suspects: dict[str, None] = {}
        self.left: set[str] = set()

    def put(self, node: SwimNode) -> None:
        if node.name in self._nodes:
            self._unindex(node.name)
        data = encode_node(node)
        self._nodes[node.name] = node
        self.encoded[node.name] = data
        self.decoded[data] = node
        self.spoken[node.state, node.versions] += 1
        if node.state is NodeState.SUSPECT:
            self.suspects[node.name] = None
        elif node.state is NodeState.LEFT:
            self.left.add(node.name)

    def remove(self, name: str) -> None:
        self._unindex(name)
        del self._nodes[name], self.encoded[name]

    def _unindex(self, name: str) -> None:
        del self.decoded[self.encoded[name]]
        self.suspects.pop(name, None)
        self.left.discard(name)
        kind = self._nodes[name].state, self._nodes[name].versions
        self.spoken[kind] -= 1
        if not self.spoken[kind]:
            del self.spoken[kind]

    def to_merge(self, nodes: Iterable[SwimNode], also: Iterable[str]) -> list[SwimNode]:
        """Return the nodes that differ from ours, and those whose name is in `also`.

        Suspects are returned too, because a second report confirms a suspicion.
        """
        ours = self._nodes.get
        wanted = {*also, *self.suspects}
        return [node for node in nodes if node != ours(node.name) or node.name in wanted]
