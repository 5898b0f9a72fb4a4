"""Finds the handler of a request (`routing`), and calls it under the common rules (`pipeline`)."""
