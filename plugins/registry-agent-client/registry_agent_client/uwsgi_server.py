"""What the client must know about uWSGI, which forks and handles signals without telling Python."""

import sys


def is_running() -> bool:
    """Whether this process belongs to uWSGI, which provides a module of its name."""
    return hasattr(sys.modules.get("uwsgi"), "worker_id")


def validate_threads() -> None:
    """Raise `RuntimeError` if uWSGI would hang because of a new thread, or never run it."""
    if not is_running():
        return
    uwsgi = sys.modules["uwsgi"]
    is_spooler = hasattr(uwsgi, "i_am_the_spooler") and uwsgi.i_am_the_spooler()
    is_forked = uwsgi.worker_id() or uwsgi.mule_id() or is_spooler
    will_fork = not is_forked and (uwsgi.masterpid() or uwsgi.numproc > 1)
    if will_fork or not uwsgi.has_threads:
        raise RuntimeError(
            "SyncRegistry needs a thread in each worker of uWSGI, and none in its master: "
            "start uWSGI with --lazy-apps --enable-threads"
        )
