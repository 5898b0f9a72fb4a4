"""The start of the `registry` command, and of `python -m registry`."""

import io
import sys

#: The first words of the commands that load plugins only to inspect them or to read files. They do
#: not wait for the plugins' threads at their end.
_INSPECTING = ("", "plugins", "services", "validate", "help", "-h", "-help", "--help")


def main() -> int:
    """Run the command line.

    During the imports, Ctrl-C exits without a traceback, and an agent's signals are deferred.
    """
    is_agent = sys.argv[1:2] == ["agent"] and sys.platform != "win32"
    try:
        if is_agent:
            import signal

            # Block these signals until `registry.agent.process.signals` has installed its handlers.
            held = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2)
            signal.pthread_sigmask(signal.SIG_BLOCK, held)
            from registry.agent.process.allocator import use_one_arena
            from registry.agent.process.collector import pause_collector

            pause_collector()
            use_one_arena()
        else:
            sys.unraisablehook = _report_unraisable
        from registry.runtime.utf8_mode import restart_in_utf8_mode

        restart_in_utf8_mode()
        from registry.runtime.own_directory import keep_own_directory

        keep_own_directory()
        from registry.runtime.network_defaults import keep_all_sockets_alive

        keep_all_sockets_alive()
        from registry.runtime.before_plugins import before_plugins

        if is_agent:
            _guard_against_plugins()
        else:
            before_plugins(_guard_against_plugins)
        from registry.cli.main import main as run
    except KeyboardInterrupt:
        return 130
    if is_agent:
        from registry.agent.process.own_loggers import release, separate_loggers, take_early_records
        from registry.agent.process.signals import reset_signals_in_forks
        from registry.runtime import start_state
        from registry.runtime.process_guards import guard_loop_policy

        start_state.remember()
        separate_loggers()
        guard_loop_policy()
        reset_signals_in_forks()
    if is_agent or "".join(sys.argv[1:2]) in _INSPECTING:
        from registry.agent.process.process_exit import run_and_end

        try:
            return run_and_end(run)
        finally:
            if is_agent:  # a plugin's warning may explain why the start has failed
                release(take_early_records())
    return run()


def _guard_against_plugins() -> None:
    from registry.runtime.plugin_logs import guard_library_logs
    from registry.runtime.process_guards import guard_process

    guard_process()
    guard_library_logs()


def _report_unraisable(error: sys.UnraisableHookArgs) -> None:
    """Report the error of a finalizer, unless a file object misses an attribute.

    Ctrl-C can interrupt a constructor, such as that of an HTTP response. The finalizer of the
    incomplete object then fails, and its traceback would look like a crash of the command.
    """
    cause = error.exc_value
    if not (isinstance(cause, AttributeError) and isinstance(cause.obj, io.IOBase)):
        sys.__unraisablehook__(error)


if __name__ == "__main__":
    raise SystemExit(main())
