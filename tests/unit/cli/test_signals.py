"""Signal handling of commands that run until they are interrupted."""

import signal
import sys
import threading
import time
from queue import SimpleQueue

import pytest

from registry.cli.processes import ended_by_signals, handled_by

NUMBERS = (signal.SIGINT, signal.SIGTERM, signal.SIGALRM, signal.SIGURG)


class SignalWhileFinalized:
    """Sends a signal while it is finalized: Python then drops the exception of the handler."""

    def __init__(self, number: signal.Signals) -> None:
        self.number = number

    def __del__(self) -> None:
        signal.raise_signal(self.number)


def finalize_and_wait(number: signal.Signals) -> None:
    finalized = SignalWhileFinalized(number)
    del finalized
    time.sleep(20)
    pytest.fail("no interrupt")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_interrupts(number: signal.Signals) -> None:
    with pytest.raises(KeyboardInterrupt), ended_by_signals():
        signal.raise_signal(number)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupt_that_python_drops_is_raised_again(number: signal.Signals) -> None:
    with pytest.raises(KeyboardInterrupt), ended_by_signals():
        finalize_and_wait(number)


def test_a_signal_that_another_thread_gets_ends_the_wait_of_the_main_thread() -> None:
    """The kernel may choose any thread, for example after Ctrl-Z and `kill`."""
    handled, asked = SimpleQueue[int](), SimpleQueue[int]()

    def take_signals() -> None:
        while number := asked.get():
            signal.raise_signal(number)  # in this thread

    threading.Thread(target=take_signals, daemon=True).start()
    with ended_by_signals(), handled_by(lambda number, _: handled.put(number), signal.SIGUSR1):
        for _ in range(20):
            asked.put(signal.SIGUSR1)
            assert handled.get(timeout=20) == signal.SIGUSR1
    asked.put(0)
    assert handled.empty()


def test_the_old_handlers_are_restored() -> None:
    before = [signal.getsignal(number) for number in NUMBERS], sys.unraisablehook
    with ended_by_signals():
        assert signal.getsignal(signal.SIGTERM) is signal.default_int_handler
    assert ([signal.getsignal(number) for number in NUMBERS], sys.unraisablehook) == before
    assert signal.getitimer(signal.ITIMER_REAL) == (0.0, 0.0)


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_other_errors_of_finalizers_are_still_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    reported: list[type[BaseException]] = []
    monkeypatch.setattr(sys, "unraisablehook", lambda what: reported.append(what.exc_type))

    class Broken:
        def __del__(self) -> None:
            raise ZeroDivisionError

    with ended_by_signals():
        broken = Broken()
        del broken
    assert reported == [ZeroDivisionError]
