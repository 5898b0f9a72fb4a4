"""Production agents in the simulated world, with their stores, engines and HTTP clients."""
