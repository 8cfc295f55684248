"""Reachability and routes: an incrementally updated spanning tree, and breadth-first trees on demand.

Pure. An edge counts when both ends claim it. :class:`Reachability` runs on every change, so its cost must not grow with the
cluster. A new edge attaches the nodes behind it. A lost edge matters only if the tree used it, and the tree is rebuilt only if
the child has no other parent.
"""

from collections import deque
from collections.abc import Iterable, Mapping

from pyminuteman.addresses import NodeId
from pyminuteman.membership.protocol.adjacency import AdjacencyTable


def breadth_first(table: AdjacencyTable, root: NodeId) -> dict[NodeId, NodeId]:
    """The shortest-path tree from ``root``, as each node's parent. The root is its own parent.

    Neighbours are visited in order of id, so every node with the same table builds the same tree.
    """
    parents = {root: root}
    queue = deque([root])
    while queue:
        node = queue.popleft()
        for neighbour in table.linked_neighbours(node, without=parents):
            parents[neighbour] = node
            queue.append(neighbour)
    return parents


class Reachability:
    """The nodes reachable from this one, kept as a spanning tree."""

    def __init__(self, table: AdjacencyTable) -> None:
        self._table = table
        self._root = table.me
        self._parents: dict[NodeId, NodeId] = {table.me: table.me}
        self._depths: dict[NodeId, int] = {table.me: 0}
        self._stale = False
        self.rebuilds = 0

    def __contains__(self, node: NodeId) -> bool:
        return node in self._parents

    def __len__(self) -> int:
        return len(self._parents)

    def nodes(self) -> Iterable[NodeId]:
        """The reachable nodes, this one included."""
        return self._parents.keys()

    @property
    def is_stale(self) -> bool:
        """Whether the tree has lost a branch and needs :meth:`refresh`."""
        return self._stale

    def changed(self, node: NodeId, before: Iterable[NodeId], after: Iterable[NodeId]) -> list[NodeId]:
        """Apply a change in a node's neighbours, and return the nodes that became reachable.

        Losses, and gains while :attr:`is_stale`, are reported by :meth:`refresh`.
        """
        old, new = frozenset(before), frozenset(after)
        for neighbour in sorted(old - new):
            self._cut(node, neighbour)
        gained: list[NodeId] = []
        if self._stale:
            return gained  # a stale tree might attach them to a disconnected branch
        for neighbour in sorted(new - old):
            if self._table.are_linked(node, neighbour):
                gained += self._join(node, neighbour)
        return gained

    def forget(self, node: NodeId, neighbours: Iterable[NodeId]) -> None:
        for neighbour in neighbours:
            self._cut(node, neighbour)

    def refresh(self) -> tuple[list[NodeId], list[NodeId]]:
        """Rebuild the tree if it is stale. Return the nodes gained and the nodes lost."""
        if not self._stale:
            return [], []
        self.rebuilds += 1
        self._stale = False
        before = self._parents
        self._parents = breadth_first(self._table, self._root)
        depths: dict[NodeId, int] = {}
        for node, parent in self._parents.items():  # breadth first: a parent stands before its children
            depths[node] = 0 if node == parent else depths[parent] + 1
        self._depths = depths
        gained = [node for node in self._parents if node not in before]
        lost = [node for node in before if node not in self._parents]
        return gained, lost

    def _cut(self, one: NodeId, other: NodeId) -> None:
        if self._stale:
            return
        if self._parents.get(other) == one and other != one:
            child = other
        elif self._parents.get(one) == other and other != one:
            child = one
        else:
            return
        depth = self._depths[child]
        for neighbour in self._table.linked_neighbours(child):
            # A new parent at the same depth keeps the subtree's depths correct.
            if self._depths.get(neighbour, depth) == depth - 1:
                self._parents[child] = neighbour
                return
        self._stale = True

    def _join(self, one: NodeId, other: NodeId) -> list[NodeId]:
        if (one in self._parents) == (other in self._parents):
            return []
        inside, outside = (one, other) if one in self._parents else (other, one)
        gained = [outside]
        self._attach(outside, inside)
        queue = deque([outside])
        while queue:
            node = queue.popleft()
            for neighbour in self._table.linked_neighbours(node, without=self._parents):
                self._attach(neighbour, node)
                gained.append(neighbour)
                queue.append(neighbour)
        return gained

    def _attach(self, child: NodeId, parent: NodeId) -> None:
        self._parents[child] = parent
        self._depths[child] = self._depths[parent] + 1


def _roots_served(links: Mapping[NodeId, list[NodeId]], parent: NodeId, child: NodeId) -> set[NodeId]:
    """The roots in whose :func:`breadth_first` tree ``child`` hangs from its neighbour ``parent``.

    From any root, the tree's path to ``child`` always goes on to the lowest id that is one hop nearer. So a single search
    outwards from ``child``, which takes each level in order of id, finds the paths of all roots.
    """
    roots = {parent}
    level = links[child]
    seen = {child, *level}
    while level:
        farther: list[NodeId] = []
        for node in sorted(level):
            for other in links[node]:
                if other not in seen:
                    seen.add(other)
                    farther.append(other)
                    if node in roots:
                        roots.add(other)
        level = farther
    return roots


class Routes:
    """Shortest paths, cached until the graph changes."""

    def __init__(self, table: AdjacencyTable) -> None:
        self._table = table
        self._tree: dict[NodeId, NodeId] | None = None
        self._served: dict[NodeId, set[NodeId]] | None = None

    def invalidate(self) -> None:
        self._tree = None
        self._served = None

    def children(self, root: NodeId, node: NodeId) -> list[NodeId]:
        """The children of ``node``, which is always this node, in the tree of ``root``.

        It takes one search for each neighbour, however many members send.
        """
        if self._served is None:
            links = {member: self._table.linked_neighbours(member) for member in self._table}
            self._served = {child: _roots_served(links, node, child) for child in links[node]}
        return [child for child, roots in self._served.items() if root in roots]

    def path(self, target: NodeId) -> tuple[NodeId, ...] | None:
        """The nodes from this one to ``target``, both included; None when no path reaches it."""
        if self._tree is None:
            self._tree = breadth_first(self._table, self._table.me)
        tree = self._tree
        if target not in tree:
            return None
        path = [target]
        while path[-1] != self._table.me:
            path.append(tree[path[-1]])
        return tuple(reversed(path))
