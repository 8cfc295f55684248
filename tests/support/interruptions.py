"""Interrupts a call at each point where Python runs signal handlers, or with real signals while several threads work.

The tests that use this check the rules for threads, closing and interrupts in ``docs/reference/library.md``.
"""

import faulthandler
import os
import signal
import sys
import threading
import time
import traceback
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from random import Random
from types import FrameType

import pytest

PATIENCE_SECONDS = 60
"""A call that takes longer has hung. QEMU and the sanitizers need much of this."""


def ctrl_c() -> None:
    raise KeyboardInterrupt


def interrupted_at(point: int, call: Callable[[], object], handler: Callable[[], object] = ctrl_c) -> bool:
    """Run ``call``, and run ``handler`` at its nth point, as a signal would. Return whether the call had that many points.

    CPython looks for signals when a function begins, when a C function returns, and when a loop jumps back (the uses of
    ``CHECK_EVAL_BREAKER`` in ``Python/ceval.c``). Points count from 1, and only in this thread. In Python 3.14,
    one lies between a lock's ``__enter__`` and its ``with`` block.
    """
    left = point

    def count(frame: FrameType) -> None:
        nonlocal left
        if frame.f_code.co_filename == __file__:
            return
        left -= 1
        if left == 0:
            handler()

    def on_call(frame: FrameType, event: str, _: object) -> None:
        if event in ("call", "c_return"):
            count(frame)

    def follow_jumps(frame: FrameType, _event: str, _: object) -> Callable[..., object]:
        last = frame.f_lasti

        def on_line(frame: FrameType, event: str, _: object) -> Callable[..., object]:
            nonlocal last
            has_jumped_back = event == "line" and frame.f_lasti < last
            last = frame.f_lasti
            if has_jumped_back:
                count(frame)
            return on_line

        return on_line

    tracer = sys.gettrace()
    with _dropped_interrupts_ignored(), suppress(KeyboardInterrupt):
        sys.settrace(follow_jumps)
        sys.setprofile(on_call)
        try:
            call()
        finally:
            sys.setprofile(None)
            sys.settrace(tracer)
    return left <= 0


def at_every_point(attempt: Callable[[int], bool], *, step: int = 1, seed: int = 0) -> int:
    """Call ``attempt(point)``, which returns the result of :func:`interrupted_at`, until the call has no such point.

    With a ``step``, one point is drawn from each run of that many. ``PMM_EVERY_POINT=1`` tries all of them anyway.
    """
    if os.environ.get("PMM_EVERY_POINT"):
        step = 1
    dice = Random(seed)  # noqa: S311 - of a test
    tried = 0
    while True:
        point = 1 + tried * step + dice.randrange(step)
        try:
            with hang_fails():
                if not attempt(point):
                    break
        except BaseException as error:
            error.add_note(f"The call was interrupted at point {point}.")
            raise
        tried += 1
    assert tried, "no point was tried"
    _note("points", tried)
    return tried


@contextmanager
def hang_fails(seconds: float = PATIENCE_SECONDS) -> Iterator[None]:
    """Fail the test if the main thread does not leave the block in time. A wait for a lock ends too."""

    def fail(*_: object) -> None:
        faulthandler.dump_traceback(sys.__stderr__ or 2)
        pytest.fail(f"this has hung for {seconds} s")

    before = signal.signal(signal.SIGALRM, fail)
    signal.setitimer(signal.ITIMER_REAL, seconds, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)


def in_another_thread(call: Callable[[], object]) -> None:
    """Make a call in a new thread, and raise its error here. A reentrant lock that stayed taken shows only there."""
    with working_threads(call, repeat=False):
        pass


@contextmanager
def working_threads(*calls: Callable[[], object], repeat: bool = True) -> Iterator[None]:
    """Repeat each call in a thread of its own until the block ends. The first error of a thread is raised then."""
    errors: list[BaseException] = []
    is_over = False

    def work(call: Callable[[], object]) -> None:
        try:
            call()
            while repeat and not is_over:
                call()
        except BaseException as error:  # noqa: BLE001 - raised again in the main thread
            errors.append(error)

    threads = [threading.Thread(target=work, args=[call], daemon=True) for call in calls]
    interval = sys.getswitchinterval()
    sys.setswitchinterval(0.0001)  # so that the threads meet in the middle of calls, also on one processor
    try:
        for thread in threads:
            thread.start()
        yield
    finally:
        is_over = True
        deadline = time.perf_counter() + PATIENCE_SECONDS
        for thread in threads:
            thread.join(max(0, deadline - time.perf_counter()))
        sys.setswitchinterval(interval)
    if errors:
        raise errors[0]
    assert not any(thread.is_alive() for thread in threads), "a thread hangs"


def under_signals(
    call: Callable[[], object],
    *,
    count: int,
    handler: Callable[[], object] = ctrl_c,
    after_each: Callable[[], object] = lambda: None,
    seed: int = 0,
    seconds_max: float = 0.002,
) -> None:
    """Repeat ``call`` in the main thread until a real signal has run ``handler``, and then call ``after_each``.

    That is done ``count`` times, each at a random moment within ``seconds_max``.
    """
    dice = Random(seed)  # noqa: S311 - of a test
    main = threading.get_ident()
    has_come = False

    def on_signal(*_: object) -> None:
        nonlocal has_come
        has_come = True
        handler()

    def send(may_begin: threading.Lock, seconds: float) -> None:
        with may_begin:
            time.sleep(seconds)
            signal.pthread_kill(main, signal.SIGUSR1)

    before = signal.signal(signal.SIGUSR1, on_signal)
    try:
        for _ in range(count):
            has_come = False
            may_begin = threading.Lock()
            may_begin.acquire()
            sender = threading.Thread(target=send, args=[may_begin, dice.uniform(0, seconds_max)], daemon=True)
            sender.start()
            with hang_fails():
                with _dropped_interrupts_ignored(), suppress(KeyboardInterrupt):
                    try:
                        may_begin.release()
                        while not has_come:
                            call()
                    except Exception:
                        signal.signal(signal.SIGUSR1, signal.SIG_IGN)  # it would hide this error
                        sender.join()
                        raise
                sender.join()
                after_each()
    finally:
        signal.signal(signal.SIGUSR1, before)
    _note("signals", count)


def in_forked_child(call: Callable[[], object], fork: Callable[[], int] = os.fork) -> None:
    """Fork, and fail unless the call returns in the child. The parent may have threads, as programs that fork do."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # Python 3.12 and later warn about those threads
        child = fork()
    if not child:
        try:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(PATIENCE_SECONDS)
            call()
        except BaseException:  # noqa: BLE001 - the child must not return into pytest
            os.write(2, traceback.format_exc().encode())
            os._exit(1)
        os._exit(0)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0, "the child failed, crashed or hung"


@contextmanager
def _dropped_interrupts_ignored() -> Iterator[None]:
    """Python drops an interrupt that hits a finalizer, and reports it to this hook. pytest would fail the test for that."""
    hook = sys.unraisablehook
    sys.unraisablehook = lambda dropped: None if dropped.exc_type is KeyboardInterrupt else hook(dropped)
    try:
        yield
    finally:
        sys.unraisablehook = hook


def _note(kind: str, count: int) -> None:
    """Add a line to the file that ``PMM_INTERRUPT_COUNTS`` names."""
    if path := os.environ.get("PMM_INTERRUPT_COUNTS"):
        with Path(path).open("a") as file:
            print(count, kind, os.environ.get("PYTEST_CURRENT_TEST", ""), file=file)
