"""The soak campaign: a load of ever new names, agents with small limits, and their usage."""
