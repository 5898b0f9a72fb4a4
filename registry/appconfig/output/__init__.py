"""What a reader gets from a revision: a document, keys, a whole file, or a refusal."""
