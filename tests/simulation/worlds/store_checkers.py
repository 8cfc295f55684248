"""The store's properties: replicas that can communicate converge, and what was removed never comes back."""

from collections.abc import Iterator

from pyminuteman.addresses import NodeId
from pyminuteman.kv.store import Entry
from pyminuteman.testing.checkers.checker import Checker
from pyminuteman.testing.simulation.bounds import Bounds
from pyminuteman.testing.simulation.process import Process
from pyminuteman.testing.simulation.world import Simulation
from tests.simulation.worlds.stores import TOKENS, StoreCore


class ReplicasAgree(Checker):
    """Checks that, once quiet, all replicas in a partition have exactly its members' entries and the same shared values.

    An isolated node may keep the others' entries.
    """

    def unsettled(self) -> Iterator[str]:
        for community in self.world.truth.communities():
            cores = [(process, process.node) for process in community if isinstance(process.node, StoreCore)]
            published = sorted(
                Entry(key, process.id, value) for process, core in cores for key, value in core.replica.own().items()
            )
            if len(cores) < 2:
                continue
            self.judged += 1
            values = cores[0][1].replica.shared.values("")
            for process, core in cores:
                yield from self._differences(process, core, published)
                if core.replica.shared.values("") != values:
                    yield f"{process.name} has shared values {core.replica.shared.values('')}, and {cores[0][0].name} {values}"

    def _differences(self, process: Process, core: StoreCore, published: list[Entry]) -> Iterator[str]:
        held = core.replica.owners.entries("")
        if held != published:
            lacks, extra = set(published) - set(held), set(held) - set(published)
            for what, entries in (("lacks", lacks), ("still has", extra)):
                for key, owner, value in sorted(entries):
                    yield f"{process.name} {what} {key} = {value!r} of {self.world.name_of(owner)}"


class NoEntryComesBack(Checker):
    """Checks that no replica goes back in time while its process lives. Register ``core_changed`` as a listener of the cores.

    Under any fault, no entry is replaced by an older one, and an entry that was removed while the replica held its owner's log
    never returns as the same version. Nor does a removed element of ``TOKENS``.
    """

    def __init__(self, world: Simulation, bounds: Bounds) -> None:
        super().__init__(world, bounds)
        self._shown: dict[StoreCore, dict[NodeId, tuple[int, dict[str, int]]]] = {}
        self._gone: dict[StoreCore, set[tuple[NodeId, int, str, int]]] = {}
        self._tokens: dict[StoreCore, tuple[set[bytes], set[bytes]]] = {}

    def core_changed(self, core: StoreCore) -> None:
        shown, gone = self._shown.setdefault(core, {}), self._gone.setdefault(core, set())
        owners = core.replica.owners
        for key in sorted(owners.changed):
            for owner in sorted({*owners.get_all(key), *shown}):
                log = owners.log(owner)
                if log is None or owner == core.me.id:
                    shown.pop(owner, None)  # lapsed: it may come back as it was
                    continue
                epoch, versions = shown.get(owner, (log.epoch, {}))
                if epoch != log.epoch:
                    if epoch > log.epoch:
                        self._report(core, f"goes back to an earlier life of {self.world.name_of(owner)}")
                    versions = {}
                shown[owner] = (log.epoch, versions)
                self._check_entry(core, (owner, log.epoch, key), versions, log.entries.get(key, (0, b""))[0], gone)
        if TOKENS in core.replica.shared.changed:
            self._check_tokens(core)

    def _check_entry(
        self,
        core: StoreCore,
        what: tuple[NodeId, int, str],
        versions: dict[str, int],
        now: int,
        gone: set[tuple[NodeId, int, str, int]],
    ) -> None:
        owner, epoch, key = what
        before = versions.get(key, 0)
        if not now:
            if before:
                self.judged += 1
                gone.add((owner, epoch, key, before))
                del versions[key]
            return
        versions[key] = now
        if now < before:
            self._report(core, f"goes from version {before} of {key} of {self.world.name_of(owner)} back to {now}")
        if (owner, epoch, key, now) in gone:
            self._report(core, f"shows version {now} of {key} of {self.world.name_of(owner)} again, which had gone")

    def _check_tokens(self, core: StoreCore) -> None:
        value = core.replica.shared.read(TOKENS)
        present = {token for token in value if isinstance(token, bytes)} if isinstance(value, frozenset) else set()
        before, gone = self._tokens.get(core, (set(), set()))
        for token in sorted(present & gone):
            self._report(core, f"has {token!r} again, which had gone")
        self.judged += len(before - present)
        self._tokens[core] = present, gone | (before - present)

    def _report(self, core: StoreCore, what: str) -> None:
        self.findings.append(f"{self.world.now:.4f} {self.world.name_of(core.me.id)} {what}")
