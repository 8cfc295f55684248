"""Lets a node run while its state directory cannot be written, says so, and saves the files when it can be."""

import logging
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn, Self

import trio

from pyminuteman._system.state_files import make_spare, on_spare_file, remove_spare, save_spares, spare_of
from pyminuteman._util.ticks import next_tick

_RETRY_SECONDS: Final = 5.0
_LOOK_SECONDS: Final = 60.0
"""For the files that another process leaves there, such as ``minuteman doctor``."""
_NAMES_MAX: Final = 10
_log = logging.getLogger("pyminuteman.daemon")


class UnsavedFiles:
    """Gives directories their spares (:mod:`pyminuteman._system.state_files`) for the duration of a ``with`` block."""

    def __init__(self, directories: Sequence[Path]) -> None:
        self._directories = directories
        self._spares: list[Path] = []
        self._problem = ""
        self._written = trio.Event()

    def __enter__(self) -> Self:
        for directory in self._directories:
            make_spare(directory)
        self._spares = [spare for spare in map(spare_of, self._directories) if spare is not None]
        return self

    def __exit__(self, *_: object) -> None:
        for directory in self._directories:
            save_spares(directory)
            remove_spare(directory)

    def problems(self) -> Iterator[tuple[str, str]]:
        if self._problem:
            yield "state", self._problem

    async def run(self) -> NoReturn:
        """Keep trying to save the files, until cancelled."""
        token = trio.lowlevel.current_trio_token()

        def wake() -> None:
            with suppress(trio.RunFinishedError):  # the writer may belong to another node of this process
                token.run_sync_soon(lambda: self._written.set())  # noqa: PLW0108 - the event is replaced

        with on_spare_file(wake):
            while True:
                self._written = trio.Event()
                await self.save()
                with trio.move_on_at(next_tick(_RETRY_SECONDS if self._problem else _LOOK_SECONDS)):
                    await self._written.wait()

    async def save(self) -> None:
        """Try once, and bring the problem up to date."""
        has_files = any(any(spare.glob("*.json")) for spare in self._spares)  # they are in memory, so this needs no thread
        problem = await trio.to_thread.run_sync(self._save) if has_files else ""
        if problem and not self._problem:
            _log.warning("%s", problem)
        if self._problem and not problem:
            _log.info("%s can be written again", self._directories[0])
        self._problem = problem

    def _save(self) -> str:
        errors = {name: error for directory in self._directories for name, error in save_spares(directory).items()}
        if not errors:
            return ""
        names = ", ".join(list(errors)[:_NAMES_MAX]) + (" and others" if len(errors) > _NAMES_MAX else "")
        return (
            f"{self._directories[0]} cannot be written ({next(iter(errors.values())).strerror}), so a reboot would lose the "
            f"changes of {names}. The VIPs are served. Free some space there, or make it writable and restart the daemon"
        )
