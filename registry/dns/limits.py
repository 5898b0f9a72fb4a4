"""Limits that the listeners need before dnspython is loaded."""

#: A question has a name, perhaps an OPT record, and little else. These limits keep decoding short
#: even if the packet is full of compression pointers.
QUESTION_BYTES_MAX = 4096
QUESTION_ADDITIONAL_MAX = 4
