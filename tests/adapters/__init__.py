"""Tests of what the frameworks' own suites (`make compat`) leave out: settings, forks, races and the stored keys."""
