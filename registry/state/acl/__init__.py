"""The replicated state of access control. Start at `tables`; `grants` turns it into rights."""
