"""Computes reports about a cluster from data that other packages have collected. This package does no I/O.

| module | question |
|---|---|
| `doctor/` | What would the next failure do? |
| `why/` | Why did leadership change, and how long did it take? |
| `drill_result.py` | What did the last drill (a failure on purpose) measure? |
"""
