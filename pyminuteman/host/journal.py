"""The undo journal: the original values of everything that set-up changes on this host.

It is written before each change, so undo must tolerate changes that never happened. Like kernel state, it is valid for one
boot. An unreadable journal is set aside with a warning; only its undo information is lost.
"""

import contextlib
import json
import logging
import os
import threading
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any, Final

from pyminuteman._system.state_files import newest, read_state, write_state
from pyminuteman.host.boot import boot_id_if_known
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.files import keep_owner, name_of
from pyminuteman.host.findings import Finding, Severity
from pyminuteman.host.netns.namespaces import open_namespace

_log = logging.getLogger(__name__)

FILE_NAME: Final = "host-undo.json"
"""The journal's name in the state directory."""
_ASIDE: Final = f"{FILE_NAME}.damaged"
"""The new name of an unreadable journal; only the latest is kept."""
_WHY: Final = "the journal records what set-up changes on this host, so that --undo can revert it"
_VERSION: Final = 1
_SIZE_MAX: Final = 16 << 20

Changes = dict[str, dict[str, dict[str, str]]]
"""Original values by namespace, step and key."""


def namespace_id(netns: str | None) -> str:
    """The inode of a network namespace, which identifies it while it exists.

    Raises:
        HostSetupError: There is none at this path.
    """
    descriptor = open_namespace(netns or "/proc/thread-self/ns/net")
    try:
        return str(os.fstat(descriptor).st_ino)
    finally:
        os.close(descriptor)


class Journal:
    """The undo journal. The constructor never raises, whatever is on disk.

    Args:
        directory: The state directory; None keeps the journal in memory.
        looking: For read-only checks: neither move nor log an unreadable file.

    Attributes:
        problem: Why the last read of the file failed, with advice; otherwise empty.
    """

    def __init__(self, directory: Path | str | None = None, *, looking: bool = False) -> None:
        self.path = None if directory is None else Path(directory) / FILE_NAME
        self.problem = ""
        self._lock = threading.Lock()
        self._boot = boot_id_if_known()
        self._changes = self._read(looking=looking)

    def remember(self, namespace: str, step: str, before: Mapping[str, str]) -> None:
        """Write original values to disk. The first value recorded for a key is kept.

        Raises:
            HostSetupError: It cannot be written. Then do not change the host.
        """
        with self._lock:
            self._refresh()
            known = self._changes.setdefault(namespace, {}).setdefault(step, {})
            new = {what: value for what, value in before.items() if what not in known}
            if new:
                known.update(new)
                try:
                    self._write()
                except HostSetupError:
                    for what in new:
                        del known[what]
                    raise

    def recall(self, namespace: str, step: str) -> Mapping[str, str]:
        """The original values recorded for a step."""
        return dict(self._changes.get(namespace, {}).get(step, {}))

    def steps(self, namespace: str) -> list[str]:
        """The steps that have recorded values."""
        return sorted(step for step, known in self._changes.get(namespace, {}).items() if known)

    def forget(self, namespace: str, step: str, only: Collection[str] = ()) -> None:
        """Drop the values of a step that was undone, or ``only`` some of them."""
        with self._lock:
            self._refresh()
            if only:
                known = self._changes.get(namespace, {}).get(step, {})
                for what in only:
                    known.pop(what, None)
                self._write()
            elif self._changes.get(namespace, {}).pop(step, None):
                if not self._changes[namespace]:
                    del self._changes[namespace]
                self._write()

    def _refresh(self) -> None:
        """Reload the file: doctor and the daemon may both write it."""
        if self.path is not None and os.path.lexists(newest(self.path)):
            self.problem = ""
            stored = self._read(looking=False)
            self._changes = self._changes if self.problem else stored

    def _read(self, *, looking: bool) -> Changes:
        if self.path is None:
            return {}
        try:
            return self._parse(json.loads(read_state(self.path, _SIZE_MAX)))
        except FileNotFoundError:
            return {}
        except PermissionError as error:
            reason = f"{error.strerror} (files there must belong to the daemon's user: {self._chown_hint()})"
        except OSError as error:
            reason = str(error.strerror)
        except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
            reason = f"invalid content ({type(error).__name__}: {error})"
        self.problem = f"{self.path} cannot be read: {reason}"
        if not looking:
            self.problem += f"; {self._set_aside()}. Earlier changes to this host cannot be reverted by --undo"
            _log.warning("%s", self.problem)
        return {}

    def _parse(self, document: Any) -> Changes:
        if document["version"] != _VERSION:
            raise ValueError(f"its version is {document['version']!r}, and {_VERSION} is supported")
        if document["boot"] != self._boot:
            return {}
        return {
            str(namespace): {
                str(step): {str(what): str(value) for what, value in known.items()} for step, known in steps.items()
            }
            for namespace, steps in document["changes"].items()
        }

    def _chown_hint(self) -> str:
        """The chown command to suggest: for the directory's owner, or for this user if root owns it."""
        assert self.path is not None  # there was a file
        owner = 0
        with contextlib.suppress(OSError):
            owner = self.path.parent.stat().st_uid
        return f"chown -R {name_of(owner or os.geteuid())}: {self.path.parent}"

    def _set_aside(self) -> str:
        assert self.path is not None  # there was a file
        try:
            path = newest(self.path)
            path.replace(path.with_name(_ASIDE))
        except OSError as error:
            self.path = None
            return f"it cannot be set aside either ({error.strerror}), so changes are remembered until this process ends"
        return f"it is set aside as {_ASIDE}"

    def _write(self) -> None:
        if self.path is None:
            return
        document = {
            "version": _VERSION,
            "boot": self._boot,
            "changes": {key: steps for key, steps in self._changes.items() if steps},
        }
        try:
            self._save(self.path, json.dumps(document, indent=1, sort_keys=True).encode())
        except OSError as error:
            hint = "create the state directory, and let this user write to it"
            raise HostSetupError("journal", f"{self.path} cannot be written: {error.strerror}", hint) from error

    def _save(self, path: Path, content: bytes) -> None:
        write_state(path, content, hand_over=keep_owner)


def check_journal(directory: Path) -> Finding:
    """Check that the journal is readable."""
    identity = "files.journal"
    if problem := Journal(directory, looking=True).problem:
        fix = "minuteman doctor --fix sets it aside"
        return Finding(identity, Severity.WARNING, problem, _WHY, fix, fixable=True)
    if os.path.lexists(directory / _ASIDE):
        what = (
            f"a journal that could not be read was set aside as {directory / _ASIDE}: "
            "--undo cannot revert the changes recorded there"
        )
        return Finding(identity, Severity.INFO, what, _WHY, "remove it when it is no longer needed")
    return Finding(identity, Severity.OK, "set-up changes can be undone", _WHY)
