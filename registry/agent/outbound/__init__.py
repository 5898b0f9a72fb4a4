"""What checks and watch handlers call to reach a target: connections, requests and programs.

    http_client  one HTTP request on a new connection
    dialer       resolves names, connects, and starts TLS
    processes    runs a program, also for remote execution
    output       keeps the end of a body or of a program's output
    overload     tells the agent's own overload from the failure of a target

The package knows neither checks nor watches.
"""
