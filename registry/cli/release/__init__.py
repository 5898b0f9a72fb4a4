"""`registry release …`: the commands that plan, make, steer and show releases."""
