"""Tells how to find out whether a write took effect, after its answer was lost."""


def is_lost_write(error: BaseException | None) -> bool:
    """Whether a write with an unknown outcome caused `error`."""
    while error is not None:
        if getattr(error, "lost_write", ""):
            return True
        error = error.__cause__ or error.__context__
    return False


def check_hint(error: BaseException, shown_by: str) -> str:
    """Return the next step after a lost answer, to end the error's line; otherwise ""."""
    if not is_lost_write(error):
        return ""
    return f"; check with `registry {shown_by}` before you repeat the command"
