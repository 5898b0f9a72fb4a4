"""Fixed, random and extreme input: catalogs, commands, names and requests."""
