"""Long computations as generators that yield wherever they can be paused. Pure.

Run one with :func:`at_once` or, on an event loop, with :func:`pyminuteman._util.time_slice.in_slices`.
"""

from collections.abc import Generator

type Pieces[T] = Generator[None, None, T]


def at_once[T](pieces: Pieces[T]) -> T:
    """Run the generator to completion and return its result."""
    while True:
        try:
            next(pieces)
        except StopIteration as done:
            result: T = done.value
            return result
