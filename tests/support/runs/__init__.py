"""How tests run: their selection, seeds, campaigns, transcripts and times."""
