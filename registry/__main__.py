"""The start of the `registry` command, and of `python -m registry`."""

import sys


def main() -> int:
    """Run the command line.

    During the imports, Ctrl-C exits without a traceback, and an agent's signals are deferred.
    """
    try:
        if sys.argv[1:2] == ["agent"] and sys.platform != "win32":
            import signal

            # Block these signals until `registry.agent.process.signals` has installed its handlers.
            held = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2)
            signal.pthread_sigmask(signal.SIG_BLOCK, held)
            from registry.agent.process.allocator import use_one_arena
            from registry.agent.process.collector import pause_collector

            pause_collector()
            use_one_arena()
        from registry.runtime.utf8_mode import restart_in_utf8_mode

        restart_in_utf8_mode()
        from registry.runtime.network_defaults import apply_to_process

        apply_to_process()
        from registry.cli.main import main as run
    except KeyboardInterrupt:
        return 130
    return run()


if __name__ == "__main__":
    raise SystemExit(main())
