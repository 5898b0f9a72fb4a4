"""Remote execution: runs the commands of `registry exec` on this node. `jobs` has the protocol."""
