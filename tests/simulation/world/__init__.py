"""The simulated operating system: time, processes, network and files. It imports no agent code."""
