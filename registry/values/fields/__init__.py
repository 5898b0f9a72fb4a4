"""The annotations of a record's fields, and the decoding and rules derived from them."""
