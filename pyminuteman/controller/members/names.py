"""The names by which people are shown nodes. Pure."""

from collections import Counter
from collections.abc import Iterable
from functools import cached_property

from pyminuteman.addresses import NodeId
from pyminuteman.membership import Record


class Names:
    """Display names of nodes. Duplicates get the first digits of the id: ``web1 (8c0e1a2b)``.

    A node keeps its plain name if it shares that only with ``unlisted`` ones.
    """

    def __init__(self, records: Iterable[Record], unlisted: Iterable[Record] = ()) -> None:
        self._records, self._unlisted = tuple(records), tuple(unlisted)

    @cached_property
    def _names(self) -> dict[str, str]:
        """Built lazily: it is rarely needed, and there may be thousands of nodes."""
        of_all = _labels((*self._records, *self._unlisted)) if self._unlisted else {}
        return of_all | _labels(self._records)

    def __call__(self, node: NodeId | str) -> str:
        """A node's name, or its id if unknown."""
        return self._names.get(str(node), str(node))


def _labels(records: Iterable[Record]) -> dict[str, str]:
    candidates = {record.id: (record.name, f"{record.name} ({record.id.short})") for record in records}
    plain = Counter(name for name, _ in candidates.values())
    with_id = Counter(longer for _, longer in candidates.values())
    names: dict[str, str] = {}
    for node, (name, longer) in candidates.items():
        unique = longer if with_id[longer] == 1 else f"{name} ({node})"
        names[str(node)] = name if plain[name] == 1 else unique
    return names
