"""Shares identical member tables between nodes, so that ten thousand fit in one machine's memory.

Each of 10,000 nodes knows 10,000 others at 1.5 kB each: 150 GB in one process, nearly all of it identical. In a warm start one
node, the model, gets every record. The others' tables become layers over the model's
(:class:`~pyminuteman.testing.simulation.layered.Layered`) and hold only what they learn later. Links are symmetric, so a
reachability tree may have any root: all are rooted at the model, and stored as differences.

Only this module reaches into the core's private state. It changes where data is kept, not how it is used.
``tests/simulation/test_shared_tables.py`` compares it with clusters that share nothing.
"""
# ruff: noqa: SLF001

from collections import OrderedDict
from copy import copy

from pyminuteman.addresses import NodeId
from pyminuteman.membership.protocol.adjacency import AdjacencyTable
from pyminuteman.membership.protocol.census import Census
from pyminuteman.membership.protocol.node import MembershipNode
from pyminuteman.membership.protocol.routing import Reachability, Routes, breadth_first
from pyminuteman.testing.simulation.layered import Layered
from pyminuteman.testing.simulation.process import Process

_TREES_KEPT = 256


class _Trees:
    """A cache of spanning trees, keyed by root and table contents."""

    def __init__(self, root: NodeId) -> None:
        self.root = root
        self._kept: OrderedDict[tuple[object, ...], dict[NodeId, NodeId]] = OrderedDict()

    def of(self, table: AdjacencyTable, root: NodeId) -> dict[NodeId, NodeId]:
        """The table's spanning tree from ``root``. It is shared: do not modify it."""
        key = (root, table._sum, len(table._included), tuple(sorted(table._void)))
        tree = self._kept.get(key)
        if tree is None:
            tree = self._kept[key] = breadth_first(table, root)
            if len(self._kept) > _TREES_KEPT:
                self._kept.popitem(last=False)
        return tree


class _SharedReachability(Reachability):
    """Reachability computed from the model's shared tree."""

    trees: _Trees
    base_parents: dict[NodeId, NodeId]
    base_depths: dict[NodeId, int]

    def refresh(self) -> tuple[list[NodeId], list[NodeId]]:
        before = self._parents
        if not self._stale or not isinstance(before, Layered):
            return super().refresh()
        tree = self.trees.of(self._table, self.trees.root)
        if self._root not in tree:
            return super().refresh()  # cut off from the model: from now on on its own
        self.rebuilds += 1
        self._stale = False
        depths = _depths(tree)
        gone = [node for node in self.base_parents if node not in tree]
        base_parents, base_depths = self.base_parents, self.base_depths
        moved = {node: parent for node, parent in tree.items() if base_parents.get(node) != parent}
        shifted = {node: depth for node, depth in depths.items() if base_depths.get(node) != depth}
        after = Layered(base_parents, moved, gone)
        self._parents, self._depths = after, Layered(base_depths, shifted, gone)
        touched = dict.fromkeys([*before.differing, *after.differing])
        gained = [node for node in touched if node in after and node not in before]
        lost = [node for node in touched if node in before and node not in after]
        return gained, lost


class _SharedRoutes(Routes):
    trees: _Trees

    def children(self, root: NodeId, node: NodeId) -> list[NodeId]:
        # Here few members send and thousands forward, so one tree for each sender is the cheaper way.
        tree = self.trees.of(self._table, root)
        return [child for child in self._table.linked_neighbours(node) if tree.get(child) == node]


def share_tables(model: Process, processes: list[Process]) -> None:
    """Layer each process's tables over those of ``model``, which has every record."""
    census = _census(model)
    trees = _Trees(model.id)
    tree = trees.of(census.table, model.id)
    depths = _depths(tree)
    entries, included = dict(census.table._entries), dict(census.table._included)
    states = {node: copy(state) for node, state in census.members._states.items()}  # the model changes its own in place
    names = {name: dict(holders) for name, holders in census._names.items()}
    some = next(iter(states.values()))
    for process in processes:
        if process is model:
            continue
        mine = _census(process)
        table, members = mine.table, mine.members
        if table.own.encoded != entries[process.id].encoded:
            raise ValueError(f"the model has an old record of {process.name}")
        table._entries = Layered(entries)
        table._included = Layered(included)
        table._sum = census.table._sum
        members._states = Layered(states, {model.id: copy(some)}, [process.id], copy=copy)
        members._unreachable = {}
        members._reachable = len(processes) - 1
        mine._names = Layered(names, copy=dict.copy)
        mine.reach.__class__ = _SharedReachability
        reach = mine.reach
        assert isinstance(reach, _SharedReachability)  # made one just now
        reach.trees, reach.base_parents, reach.base_depths = trees, tree, depths
        reach._parents, reach._depths, reach._stale = Layered(tree), Layered(depths), False
        mine.routes.__class__ = _SharedRoutes
        assert isinstance(mine.routes, _SharedRoutes)  # likewise
        mine.routes.trees = trees


def _census(process: Process) -> Census:
    node = process.node
    assert isinstance(node, MembershipNode)  # tables are shared between real cores
    return node._census


def _depths(tree: dict[NodeId, NodeId]) -> dict[NodeId, int]:
    depths: dict[NodeId, int] = {}
    for node, parent in tree.items():  # parents come first
        depths[node] = 0 if node == parent else depths[parent] + 1
    return depths
