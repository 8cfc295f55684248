"""Labels of tasks and apps, with their last valid values to fall back on. Pure.

A task's labels never change; the task is replaced. So last values are keyed by task name.
"""

from collections.abc import Iterable, Mapping

from pyminuteman.ipvs.service import Protocol
from pyminuteman.vips.labels import LabelVIP, LostVIPs, PortLabels, TaskLabels, read_port_labels, read_task_labels

LabelPlace = tuple[str, str, str, str]
"""A label's identity: framework id, task or app name, port (or empty) and key."""


class LabelReader:
    """Parses the labels of a task or app, falling back to their last valid values.

    Args:
        owner: Its framework's id and its name.
        last: The previous valid values.
        legacy: Whether they are read by Minuteman's rules.

    Attributes:
        valid: The last valid value of each label read so far.
    """

    def __init__(self, owner: tuple[str, str], last: Mapping[LabelPlace, str], *, legacy: bool) -> None:
        self._owner = owner
        self._last = last
        self.legacy = legacy
        self.valid: list[tuple[LabelPlace, str]] = []

    def of_task(self, labels: Iterable[tuple[str, str]]) -> TaskLabels:
        read = read_task_labels(labels, legacy=self.legacy, last=lambda key: self._last.get((*self._owner, "", key)))
        self.valid += [((*self._owner, "", key), value) for key, value in read.valid]
        return read

    def of_port(self, port: str, labels: Iterable[tuple[str, str]]) -> PortLabels:
        """The labels of a port; ``port`` identifies it within the task or app."""
        read = read_port_labels(labels, legacy=self.legacy, last=lambda key: self._last.get((*self._owner, port, key)))
        self.valid += [((*self._owner, port, key), value) for key, value in read.valid]
        return read


def lost(vips: Iterable[LabelVIP], protocols: Iterable[Protocol] = (Protocol.TCP, Protocol.UDP)) -> LostVIPs:
    """List VIPs that are left without a backend, for a :class:`~pyminuteman.vips.labels.LabelProblem`."""
    return tuple((protocol, vip) for vip in vips for protocol in protocols)
