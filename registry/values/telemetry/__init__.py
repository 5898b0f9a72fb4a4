"""How a lower layer reports events and measurements without knowing its listeners."""
