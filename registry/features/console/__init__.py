"""The backend of the web UI: its files, its endpoints below `/v1/internal/ui`, and their state.

The UI itself is in `registry/ui`. It also uses the ordinary API and `/v1/stream`.

    files           serves the built UI
    panels          the pages that plugins add, with `panel_page` and `panel_frame`
    endpoints/      what the UI requests beyond the API
    state/          the tables, commands and queries of these endpoints

An agent that disables this feature serves no UI.
"""
