"""A real Consul, its snapshot files, and the calls of its agents."""
