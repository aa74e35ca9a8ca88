"""Test that the data of every release opens whole. `README.md` describes the files."""
