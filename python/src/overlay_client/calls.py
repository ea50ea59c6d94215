"""Opens Flight connections, and makes their blocking calls interruptible with Ctrl-C."""

from __future__ import annotations

import contextlib
import queue
import threading
from collections.abc import Callable
from typing import Any, TypeVar

import pyarrow.flight

from .errors import StatusMiddlewareFactory, convert_errors

T = TypeVar("T")

#: Polling interval in seconds. Once Polars is imported, Ctrl-C no longer interrupts a wait and is handled only between waits.
_POLL_INTERVAL_S = 0.1

#: Keepalive settings that detect an unresponsive node.
_KEEPALIVE = [("grpc.keepalive_time_ms", 10_000), ("grpc.keepalive_timeout_ms", 15_000)]


def open_flight(location: str, authorities: bytes | None = None) -> pyarrow.flight.FlightClient:
    """Returns a client that connects on its first call. `authorities` are the PEM certificates to trust."""
    return pyarrow.flight.FlightClient(
        location, tls_root_certs=authorities, generic_options=_KEEPALIVE, middleware=[StatusMiddlewareFactory()]
    )


def call(work: Callable[[], T], discard: Callable[[T], Any] | None = None) -> T:
    """Runs a Flight call and raises any failure as an `OverlayError`.

    Python handles Ctrl-C only between bytecode instructions on the main thread, and an Arrow call is a single
    instruction. A call from the main thread therefore runs on a helper thread. If the caller has been interrupted by
    the time the call finishes, the result is passed to `discard` for cleanup.
    """
    if threading.current_thread() is not threading.main_thread():
        with convert_errors():
            return work()
    done: queue.SimpleQueue[tuple[T | None, BaseException | None]] = queue.SimpleQueue()
    interrupted = threading.Event()

    def run() -> None:
        try:
            with convert_errors():
                result = work()
        except BaseException as error:
            done.put((None, error))
            return
        done.put((result, None))
        if interrupted.is_set() and discard is not None:
            with convert_errors():
                discard(result)

    threading.Thread(target=run, name="overlay-call", daemon=True).start()
    try:
        while True:
            # Ctrl-C can also arrive between two waits.
            with contextlib.suppress(queue.Empty):
                result, error = done.get(timeout=_POLL_INTERVAL_S)
                break
    except BaseException:
        interrupted.set()
        raise
    if error is not None:
        raise error
    return result  # type: ignore[return-value]
