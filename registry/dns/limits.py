"""Limits that the listeners need before dnspython is loaded."""

from registry.values import limits

#: A question has a name, perhaps an OPT record, and little else. These limits keep decoding short
#: even if the packet is full of compression pointers.
QUESTION_BYTES_MAX = limits.DNS_QUERY.maximum
QUESTION_ADDITIONAL_MAX = 4
