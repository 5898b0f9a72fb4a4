"""The schemas of JSON bodies: how requests are read, and how responses are written.

Each object of the API is described once for each direction, by an annotated type:

- A request body becomes a record of `registry.values`. `body_readers` derives the fields, their
  kinds and the schema from the record.
- A response is an `ApiObject`. Its annotations give the order of the fields, the schema, and what
  `?filter=` can select. `derived_from` takes them from the record.

The settings of proxies are the exception: `registry.values.proxy_settings` has their fields.
"""
