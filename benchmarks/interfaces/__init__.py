"""Time every feature through every interface, at two sizes that differ tenfold.

    python_*.py ─── blocking, asyncio ─┐
    commands.py ─── command ───────────┼─► rig.py: one node for each size ─► marks.py ─► __main__.py
    json_routes.py ─ json ─────────────┘

A *row* is a function that prepares its data, and times one feature through one interface. Its name is the feature, so
rows of the same name do the same work. That work is either one call beside `size` other things, or all of them.
"""
