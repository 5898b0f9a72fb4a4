"""What checks and watch handlers call to reach a target: connections, requests and programs.

    http_client  one HTTP request on a new connection
    dialer       resolves names, connects, and starts TLS
    processes    runs the program of a watch handler or of remote execution
    scripts      runs the program of a check
    output       keeps the end of a body or of a program's output
    overload     tells the agent's own overload from the failure of a target

The package knows neither checks nor watches.
"""
