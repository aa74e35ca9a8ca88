"""Identifies callers (`authentication.py`), and checks that they may call a method (`access.py`)."""
