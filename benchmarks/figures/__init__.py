"""Measure the figures of the manual, and write them into its pages: `make figures`.

    parts.py  runs benchmarks ──► a JSON file for each ──► tables.py  makes Markdown and charts ──► pages.py

Each run of a part makes a whole table. The page gets the median and the range of each cell.

A page marks the place of a table with the lines `<!-- figures: NAME -->` and `<!-- end -->`.
"""
